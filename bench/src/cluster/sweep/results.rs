//! The sweep's tables.

use std::fmt;

use super::{meter::Sample, steps::OMITTED};
use crate::{report::digits, stats::median};

/// A command counts as waiting if its wall time exceeds its CPU time by this many milliseconds.
const WAITING: f64 = 300.0;

/// The medians on the small and on the large cluster. Times are in milliseconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Costs {
    cpu: [f64; 2],
    client_cpu: [f64; 2],
    wall: [f64; 2],
    requests: Option<[f64; 2]>,
    rounds: usize,
}

impl Costs {
    /// Returns `None` if a size has no samples.
    pub(super) fn medians(sizes: &[Vec<Sample>; 2]) -> Option<Self> {
        let of = |value: fn(&Sample) -> Option<f64>| {
            let [small, large] = sizes
                .each_ref()
                .map(|samples| median(&samples.iter().filter_map(value).collect::<Vec<_>>()));
            Some([small?, large?])
        };
        Some(Self {
            cpu: of(|sample| Some(sample.client_cpu + sample.daemon_cpu))?,
            client_cpu: of(|sample| Some(sample.client_cpu))?,
            wall: of(|sample| Some(sample.wall))?,
            requests: of(|sample| sample.requests),
            rounds: sizes[0].len(),
        })
    }

    /// Returns the wall time that no CPU time explains, at the size where that is less.
    fn waiting(&self) -> f64 {
        (self.wall[0] - self.cpu[0]).min(self.wall[1] - self.cpu[1])
    }
}

/// One step. `Display` writes its line of the main table.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) title: String,
    pub(super) shoal: Costs,
    pub(super) docker: Option<Costs>,
}

impl Row {
    /// Returns the Docker CLI's values divided by Shoal's.
    fn lead(&self, values: fn(&Costs) -> [f64; 2]) -> Option<[f64; 2]> {
        let (ours, theirs) = (values(&self.shoal), values(self.docker.as_ref()?));
        Some([theirs[0] / ours[0], theirs[1] / ours[1]])
    }

    /// Returns the lower of the two ratios of the CPU times.
    fn least_lead(&self) -> Option<f64> {
        let [small, large] = self.lead(|costs| costs.cpu)?;
        Some(small.min(large))
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let costs = &self.shoal;
        write!(
            f,
            "| `{}` | {} | **{}×** | {} | {} | {}× | {} | {} |",
            self.title,
            pair(costs.cpu),
            digits(growth(costs.cpu)),
            pair(costs.client_cpu),
            pair(costs.wall),
            digits(growth(costs.wall)),
            counts(costs.requests),
            costs.rounds,
        )
    }
}

/// `Display` writes the tables as Markdown.
#[derive(Debug, Default)]
pub(super) struct Results {
    pub(super) rows: Vec<Row>,
}

impl Results {
    /// Returns the rows that have a key, with the lowest key first.
    fn sorted(&self, key: fn(&Row) -> Option<f64>) -> impl Iterator<Item = &Row> {
        let rows = self.rows.iter().filter_map(|row| Some((key(row)?, row)));
        let mut rows: Vec<_> = rows.collect();
        rows.sort_by(|a, b| a.0.total_cmp(&b.0));
        rows.into_iter().map(|(_, row)| row)
    }

    fn write_growth(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "Growth from the small to the large cluster, worst first. Times are in ms.\n\n\
             | command | CPU | ratio | client's CPU | wall | ratio | requests | n |\n\
             |---|---|---|---|---|---|---|---|\n",
        )?;
        self.sorted(|row| Some(-growth(row.shoal.cpu)))
            .try_for_each(|row| writeln!(f, "{row}"))
    }

    fn write_docker(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "\nThe Docker CLI on the same daemons, worst first. Above 1, Shoal is better.\n\n\
             | command | wall | Docker's wall | wall ratio | CPU ratio | Docker's requests |\n\
             |---|---|---|---|---|---|\n",
        )?;
        let ratios = |ratios: Option<[f64; 2]>| ratios.map(pair).unwrap_or_default();
        for row in self.sorted(Row::least_lead) {
            let Some(docker) = &row.docker else { continue };
            writeln!(
                f,
                "| `{}` | {} | {} | {} | **{}** | {} |",
                row.title,
                pair(row.shoal.wall),
                pair(docker.wall),
                ratios(row.lead(|costs| costs.wall)),
                ratios(row.lead(|costs| costs.cpu)),
                counts(docker.requests),
            )?;
        }
        Ok(())
    }

    fn write_waiting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "\nCommands that take at least {WAITING} ms more than their CPU time at both sizes.\n\n\
             | command | wall | CPU |\n|---|---|---|\n",
        )?;
        for row in self.sorted(|row| Some(-row.shoal.waiting()).filter(|key| -key >= WAITING)) {
            let (wall, cpu) = (pair(row.shoal.wall), pair(row.shoal.cpu));
            writeln!(f, "| `{}` | {wall} | {cpu} |", row.title)?;
        }
        Ok(())
    }
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_growth(f)?;
        self.write_docker(f)?;
        self.write_waiting(f)?;

        f.write_str("\nCommands that the sweep does not run.\n\n| command | reason |\n|---|---|")?;
        OMITTED
            .iter()
            .try_for_each(|(name, reason)| write!(f, "\n| `{name}` | {reason} |"))
    }
}

fn growth([small, large]: [f64; 2]) -> f64 {
    large / small
}

fn pair([small, large]: [f64; 2]) -> String {
    format!("{} → {}", digits(small), digits(large))
}

fn counts(counts: Option<[f64; 2]>) -> String {
    counts.map_or_else(
        || "—".to_owned(),
        |[small, large]| format!("{small:.0} → {large:.0}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn costs(cpu: [f64; 2], wall: [f64; 2]) -> Costs {
        let sample = |size: usize| Sample {
            client_cpu: 1.0,
            daemon_cpu: cpu[size] - 1.0,
            wall: wall[size],
            requests: Some(2.0),
        };
        Costs::medians(&[vec![sample(0)], vec![sample(1)]]).unwrap()
    }

    /// Returns the commands of each table.
    fn tables(rows: Vec<(&str, Costs, Option<Costs>)>) -> Vec<Vec<String>> {
        let rows = rows.into_iter().map(|(title, shoal, docker)| Row {
            title: title.to_owned(),
            shoal,
            docker,
        });
        let text = Results {
            rows: rows.collect(),
        }
        .to_string();
        let titles = |table: &str| {
            table
                .split('`')
                .skip(1)
                .step_by(2)
                .map(Into::into)
                .collect()
        };
        text.split("| command |").skip(1).map(titles).collect()
    }

    #[test]
    fn each_table_has_its_own_commands_with_the_worst_first() {
        let docker = Some(costs([20.0, 20.0], [20.0, 20.0]));
        let tables = tables(vec![
            ("flat", costs([5.0, 5.0], [5.0, 5.0]), docker),
            ("sleeps", costs([5.0, 10.0], [1000.0, 1000.0]), None),
            ("grows", costs([5.0, 500.0], [5.0, 500.0]), docker),
        ]);

        assert_eq!(tables[0], ["grows", "sleeps", "flat"]);
        assert_eq!(tables[1], ["grows", "flat"]);
        assert_eq!(tables[2], ["sleeps"]);
    }
}
