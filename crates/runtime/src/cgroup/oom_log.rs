//! Finds the cause of an OOM kill in the kernel's log, because cgroup v1 does not record it.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use rustix::fs::{Mode, OFlags};

/// Returns whether the last kill in `group` had another cause than the group's own limit. Returns
/// `false` if the log is not readable, or lacks the kill.
pub(super) fn blames_node(group: &Path) -> bool {
    // In a system container, the path may be a link to the console.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let Ok(log) = rustix::fs::open("/dev/kmsg", flags, Mode::empty()) else {
        return false;
    };

    let lines = BufReader::new(File::from(log))
        .lines()
        .map_while(Result::ok);
    lines.filter_map(|line| is_by_node(&line, group)).last() == Some(true)
}

/// Returns `None` unless `line` reports a kill in `group`.
fn is_by_node(line: &str, group: &Path) -> Option<bool> {
    let (_, fields) = line.split_once(";oom-kill:")?;
    let field = |name: &str| fields.split(',').find_map(|own| own.strip_prefix(name));

    // The mount may show only a subtree. One of the last two components is the container's ID.
    let victim = field("task_memcg=/")?;
    let mut ends = victim.rsplit('/').zip(group.iter().rev()).take(2);
    ends.all(|(logged, own)| own == logged)
        .then(|| field("oom_memcg=/") != Some(victim))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_kill_for_the_groups_own_limit_is_not_the_nodes() {
        let group = Path::new("/sys/fs/cgroup/memory/shoal/a");
        for (fields, expected) in [
            ("global_oom,task_memcg=/shoal/a", Some(true)),
            ("oom_memcg=/vps,task_memcg=/vps/shoal/a", Some(true)),
            ("oom_memcg=/shoal/a,task_memcg=/shoal/a", Some(false)),
            ("global_oom,task_memcg=/shoal/b", None),
            ("global_oom,task_memcg=/", None),
        ] {
            let line = format!("6,812,9034,-;oom-kill:cpuset=/,{fields},task=db,pid=7,uid=0");
            assert_eq!(is_by_node(&line, group), expected, "{fields}");
        }
    }
}
