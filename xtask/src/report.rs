//! Shows the output of a test runner, and keeps it for a summary.

use std::{
    io::{self, BufRead, BufReader},
    process::Command,
};

use anyhow::{Context, Result};

const SLOWEST: usize = 20;

#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) output: String,
    pub(crate) has_failed: bool,
}

impl Report {
    /// Runs a command, and adds its output and result.
    pub(crate) fn run(&mut self, mut command: Command) -> Result<()> {
        let (reader, writer) = io::pipe()?;
        command.stdout(writer.try_clone()?).stderr(writer);
        let mut child = command.spawn().context("failed to start the tests")?;
        // The command holds the writers, which would keep the pipe open.
        drop(command);

        for line in BufReader::new(reader).split(b'\n') {
            let line = String::from_utf8_lossy(&line?).into_owned();
            println!("{line}");
            self.output.extend([&line, "\n"]);
        }
        self.has_failed |= !child.wait()?.success();
        Ok(())
    }

    pub(crate) fn print_slowest(&self) {
        let slowest = self.slowest();
        if slowest.len() > 1 {
            println!("The slowest tests:");
            for (seconds, name) in slowest {
                println!("{seconds:7.1} s  {name}");
            }
        }
    }

    /// Reads nextest's status lines, some of which it repeats at the end.
    fn slowest(&self) -> Vec<(f64, &str)> {
        let timed = self.output.lines().filter_map(|line| {
            let (seconds, rest) = line.split_once(" [")?.1.split_once("s] ")?;
            Some((seconds.trim().parse().ok()?, rest.rsplit(' ').next()?))
        });

        let mut tests: Vec<(f64, &str)> = timed.filter(|(_, name)| *name != "skipped").collect();
        tests.sort_by(|a, b| b.0.total_cmp(&a.0).then(a.1.cmp(b.1)));
        tests.dedup();
        tests.truncate(SLOWEST);
        tests
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_tests_are_listed_once_and_in_order() {
        let output = "PASS [   0.5s] (1/2) crate quick\nSLOW [> 60.0s] (---) crate a::slow\n\
            PASS [  70.0s] (2/2) crate a::slow\nSummary [  71.0s] 2 tests run: 2 passed, 0 skipped\n\
            SLOW [  70.0s] (2/2) crate a::slow\n";
        let report = Report {
            output: output.to_owned(),
            has_failed: false,
        };

        assert_eq!(report.slowest(), [(70.0, "a::slow"), (0.5, "quick")]);
    }
}
