//! The changes that a viewer can request, and the equivalent commands.

use strum::IntoStaticStr;

use crate::query::Fields;

/// The action that returns the stack `target` to the restore point in the field `point`.
pub(crate) const RESTORE_POINT: &str = "restore-point";

/// A change to one service or node. Its form has the fields `action` and `target`, and `replicas` for `Scale`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum Action {
    Scale(u64),
    Restart,
    Rollback,
    Run,
    Drain,
    Activate,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidAction {
    #[error("The form names an unknown action. Reload the page.")]
    Unknown,
    #[error("The number of replicas must be a whole number, 0 or greater.")]
    Replicas,
}

impl Action {
    pub(crate) fn parse(form: &Fields) -> Result<Self, InvalidAction> {
        Ok(match form.get("action") {
            "scale" => {
                let replicas = form.get("replicas").trim().parse();
                Self::Scale(replicas.map_err(|_| InvalidAction::Replicas)?)
            }
            "restart" => Self::Restart,
            "rollback" => Self::Rollback,
            "run" => Self::Run,
            "drain" => Self::Drain,
            "activate" => Self::Activate,
            _ => return Err(InvalidAction::Unknown),
        })
    }

    /// The value of the form's `action` field.
    pub(crate) fn name(self) -> &'static str {
        self.into()
    }

    /// The command that has the same effect. For `Scale`, it ends with the number of replicas.
    pub(crate) fn command(self, target: &str) -> String {
        let target = shell_word(target);
        match self {
            Self::Scale(replicas) => format!("shoal service scale {target}={replicas}"),
            Self::Restart => format!("shoal service update --force {target}"),
            Self::Rollback => format!("shoal service rollback {target}"),
            Self::Run => format!("shoal service run {target}"),
            Self::Drain => format!("shoal node update --availability drain {target}"),
            Self::Activate => format!("shoal node update --availability active {target}"),
        }
    }
}

/// Quotes `text` for a POSIX shell if it needs quoting.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_must_be_a_whole_number() {
        let parse = |form| Action::parse(&Fields::parse(form));
        assert_eq!(parse("action=scale&replicas=0"), Ok(Action::Scale(0)));
        for form in [
            "action=scale",
            "action=scale&replicas=-1",
            "action=scale&replicas=1.5",
        ] {
            assert_eq!(parse(form), Err(InvalidAction::Replicas), "{form}");
        }
        assert_eq!(parse("action=remove"), Err(InvalidAction::Unknown));
    }

    #[test]
    fn a_name_is_one_word_of_the_command() {
        assert_eq!(Action::Scale(3).command("web"), "shoal service scale web=3");
        assert_eq!(
            Action::Drain.command("a'; $(id)"),
            r"shoal node update --availability drain 'a'\''; $(id)'"
        );
    }
}
