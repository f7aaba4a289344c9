//! The calls that differ between operating systems.

pub mod info;
#[cfg(unix)]
pub mod unix;
#[cfg(windows)]
pub mod windows;

#[cfg(unix)]
pub use self::unix::*;
#[cfg(windows)]
pub use self::windows::*;

/// Returns the name of the person who runs this command, or who has started its CI job.
pub fn local_user() -> String {
    let first = |names: &[&str]| {
        names
            .iter()
            .find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
    };
    // Containers and cron jobs often lack the variables.
    let account = first(&["USER", "USERNAME"]).or_else(|| {
        let id = std::process::Command::new("id").arg("-un").output().ok()?;
        Some(String::from_utf8_lossy(&id.stdout).trim().to_owned())
    });

    let account = account.unwrap_or_default();
    if matches!(account.as_str(), "" | "root" | "runner" | "gitlab-runner") {
        return first(&["GITHUB_ACTOR", "GITLAB_USER_LOGIN", "SUDO_USER"]).unwrap_or(account);
    }
    account
}
