//! Fits a table into a narrow terminal, dropping the least important content first.

use shoal_project::text::{
    human::ellipsis,
    tabs::{align, align_with, width},
};

/// The minimum width of a truncated cell.
const NARROWEST: usize = 7;

/// Columns that are dropped first.
const EXPENDABLE: [&str; 4] = ["COMMAND", "CREATED", "DESIRED STATE", "ENGINE VERSION"];
/// Columns that are dropped before any cell is truncated. Task errors are then printed below the table.
const DETAILS: [&str; 7] = [
    "ERROR",
    "MEM %",
    "BLOCK I/O",
    "LOCAL VOLUMES",
    "SHARED SIZE",
    "USAGE",
    "LAST USED",
];
/// Columns that are never truncated, because a partial name cannot be used in the next command.
const NAMES: [&str; 3] = ["NAME", "NAMES", "STATUS"];
/// Columns that are truncated last, because a partial number is misleading.
const FIGURES: [&str; 9] = [
    "VOLUME NAME",
    "LAST BACKUP",
    "MODE",
    "SIZE",
    "CURRENT STATE",
    "PORTS",
    "MEM USAGE / LIMIT",
    "NET I/O",
    "REPLICAS",
];

/// A function that abbreviates the cells of the column with this title. The empty title means the first column.
type Shortening = (&'static str, fn(&str) -> String);
const SHORTER: [Shortening; 2] = [("", short_id), ("PORTS", without_any_address)];
const SHORTEST: [Shortening; 6] = [
    ("LAST BACKUP", short_age),
    ("SIZE", without_brackets),
    ("REPLICAS", without_limit),
    ("CURRENT STATE", short_age),
    ("IMAGE", without_registry),
    ("STATUS", short_age),
];
const OF_CONTAINERS: [Shortening; 2] = [("NAMES", without_task_id), ("NAME", without_task_id)];

#[derive(Clone)]
struct Table {
    /// The first row holds the titles.
    rows: Vec<Vec<String>>,
    most: usize,
}

/// Like [`align`], but tries to fit `most` columns. In order, it drops uninformative columns, narrows the gaps, abbreviates
/// cells, drops less important columns, truncates the longest cells, and drops the ids. Names are never truncated: if they
/// do not fit, each row becomes a paragraph.
pub(crate) fn fit(text: &str, most: usize) -> String {
    let aligned = align(text);
    let cells = |line: &str| line.split('\t').map(str::to_owned).collect();
    let rows: Vec<Vec<String>> = text.lines().map(cells).collect();
    let columns = rows.first().map_or(0, Vec::len);
    let fits = aligned.lines().all(|line| width(line.trim_end()) <= most);
    if fits || columns < 2 || rows.iter().any(|row| row.len() != columns) {
        return aligned;
    }
    let mut table = Table { rows, most };
    for column in (0..columns).rev() {
        let cells = &table.rows[1..];
        if !cells.is_empty() && cells.iter().all(|row| row[column].is_empty()) {
            table.remove(column);
        }
    }
    table.shorten(&SHORTER);
    table.drop_columns(&EXPENDABLE);
    if text.starts_with("CONTAINER ID") {
        table.shorten(&OF_CONTAINERS);
    }
    if table.rows[0].iter().any(|title| title == "NODE") {
        table.shorten(&[("NAME", short_node)]);
    }
    table.shorten(&SHORTEST);
    table.drop_columns(&DETAILS);
    let has_ids = table.rows[0]
        .first()
        .is_some_and(|title| title.ends_with("ID"));
    let whole = table.clone();
    table.cut(usize::from(has_ids), &FIGURES);
    if table.is_wide() && has_ids && whole.rows[0].len() > 2 {
        table = whole;
        table.remove(0);
        table.cut(0, &FIGURES);
    }
    table.cut(0, &[]);
    if table.is_wide() && table.rows.len() > 1 {
        // Nothing useful would be left, and the lines would still wrap.
        return self::whole(text, most);
    }
    let lines: Vec<String> = table.rows.iter().map(|row| row.join("\t")).collect();
    align_with(&(lines.join("\n") + "\n"), 0, GAP)
}

/// Like [`align`], but if the table is wider than `most`, prints each row as a paragraph with one line per cell.
pub(crate) fn whole(text: &str, most: usize) -> String {
    let aligned = align(text);
    let mut lines = text.lines();
    let titles = lines.next().unwrap_or_default().split('\t');
    if lines.clone().next().is_none() || aligned.lines().all(|line| width(line.trim_end()) <= most)
    {
        return aligned;
    }
    let widest = titles.clone().map(width).max().unwrap_or(0);
    let paragraph = |row: &str| -> String {
        let cells = titles.clone().zip(row.split('\t').map(str::trim));
        let filled = cells.filter(|(_, cell)| !cell.is_empty());
        let lines = filled.map(|(title, cell)| format!("{title:widest$}  {cell}\n"));
        lines.collect::<Vec<_>>().concat()
    };
    lines.map(paragraph).collect::<Vec<_>>().join("\n")
}

/// The gap between the columns of a fitted table.
const GAP: usize = 2;

impl Table {
    fn widths(&self) -> Vec<usize> {
        let widest = |column: usize| self.rows.iter().map(|row| width(&row[column])).max();
        (0..self.rows[0].len()).filter_map(widest).collect()
    }

    fn is_wide(&self) -> bool {
        self.is_wide_with(&self.widths())
    }

    fn is_wide_with(&self, widths: &[usize]) -> bool {
        widths.iter().map(|width| width + GAP).sum::<usize>() > self.most + GAP
    }

    /// Returns the index of the column with this title, if the table is still too wide.
    fn to_narrow(&self, title: &str) -> Option<usize> {
        let found = self.rows[0]
            .iter()
            .position(|known| title.is_empty() || known == title);
        found.filter(|_| self.is_wide())
    }

    fn remove(&mut self, column: usize) {
        for row in &mut self.rows {
            row.remove(column);
        }
    }

    fn shorten(&mut self, ways: &[Shortening]) {
        for (title, shorter) in ways {
            if let Some(column) = self.to_narrow(title) {
                for row in &mut self.rows[1..] {
                    row[column] = shorter(&row[column]);
                }
            }
        }
    }

    fn drop_columns(&mut self, titles: &[&str]) {
        for title in titles {
            if let Some(column) = self.to_narrow(title)
                && !self
                    .rows
                    .iter()
                    .any(|row| runs_unexpectedly(&row[column..]))
            {
                self.remove(column);
            }
        }
    }

    /// Truncates the longest cells from column `first` on until the table fits. Names and the `spared` columns are kept.
    fn cut(&mut self, first: usize, spared: &[&str]) {
        let mut widths = self.widths();
        let titles = &self.rows[0];
        let may_truncate = |column: &usize| {
            let title = titles[*column].as_str();
            !NAMES.contains(&title) && !spared.contains(&title)
        };
        let columns: Vec<usize> = (first..widths.len()).filter(may_truncate).collect();
        while self.is_wide_with(&widths) {
            match columns.iter().max_by_key(|column| widths[**column]) {
                Some(&widest) if widths[widest] > NARROWEST => widths[widest] -= 1,
                _ => break,
            }
        }
        let repository = titles.iter().position(|title| title == "REPOSITORY");
        for row in &mut self.rows {
            for (column, (cell, most)) in row.iter_mut().zip(&widths).enumerate() {
                let cut = if Some(column) == repository {
                    without_front
                } else {
                    ellipsis
                };
                *cell = cut(cell, *most);
            }
        }
    }
}

/// Whether the first two cells show a task that should not be running but is. Its node may be down.
fn runs_unexpectedly(cells: &[String]) -> bool {
    matches!(cells, [desired, current, ..] if desired == "Shutdown" && current.starts_with("Running"))
}

/// `0.0.0.0:80->80/tcp, [::]:80->80/tcp` as `80->80/tcp`.
fn without_any_address(ports: &str) -> String {
    let mut short: Vec<&str> = Vec::new();
    for port in ports.split(", ") {
        let any = ["0.0.0.0:", "[::]:"];
        let port = any
            .iter()
            .find_map(|any| port.strip_prefix(any))
            .unwrap_or(port);
        if !short.contains(&port) {
            short.push(port);
        }
    }
    short.join(", ")
}

fn is_id(text: &str) -> bool {
    let is_digit = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    text.len() == 25 && text.bytes().all(is_digit)
}

/// Shortens a cluster id to 12 characters, and keeps the text after it.
fn short_id(cell: &str) -> String {
    match cell.split_at(cell.find(' ').unwrap_or(cell.len())) {
        (id, mark) if is_id(id) => format!("{}{mark}", &id[..12]),
        _ => cell.to_owned(),
    }
}

/// Shortens the node id in `agent.NODE`, the name of a global service's task. Another column has the node's name.
fn short_node(name: &str) -> String {
    match name.rsplit_once('.') {
        Some((service, id)) if is_id(id) => format!("{service}.{}…", &id[..3]),
        _ => name.to_owned(),
    }
}

/// Shortens `web.1.ID` to `web.1`, which commands also accept.
fn without_task_id(name: &str) -> String {
    match name.rsplit_once('.') {
        Some((task, id)) if is_id(id) && task.contains('.') => task.to_owned(),
        _ => name.to_owned(),
    }
}

/// `example.com/shop/web:1` as `…/web:1`.
fn without_registry(image: &str) -> String {
    match image.rsplit_once('/') {
        Some((_, name)) => format!("…/{name}"),
        None => image.to_owned(),
    }
}

/// Truncates the front, because images of one registry differ at the end.
fn without_front(text: &str, most: usize) -> String {
    let backwards = |text: &str| text.chars().rev().collect::<String>();
    backwards(&ellipsis(&backwards(text), most))
}

/// Shortens `6/6 (max 3 per node)` to `6/6`. A job's completion count is kept.
fn without_limit(replicas: &str) -> String {
    replicas
        .split(" (max ")
        .next()
        .unwrap_or(replicas)
        .to_owned()
}

/// `2B (virtual 2MB)` as `2B`.
fn without_brackets(cell: &str) -> String {
    cell.split(" (").next().unwrap_or(cell).to_owned()
}

/// `Running 19 seconds ago` as `Running 19s ago`.
fn short_age(text: &str) -> String {
    let mut text = text.to_owned();
    for (long, short) in [
        ("less than a second", "0s"),
        ("about a minute", "1m"),
        ("about an hour", "1h"),
        (" seconds", "s"),
        (" second", "s"),
        (" minutes", "m"),
        (" hours", "h"),
        (" days", "d"),
        (" weeks", "w"),
    ] {
        if let Some(at) = text.to_ascii_lowercase().find(long) {
            text.replace_range(at..at + long.len(), short);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_narrow_table_still_shows_an_overdue_backup() {
        let text = "VOLUME NAME\tCOPIES\tLAST BACKUP\n\
            staging_data\tnode2, node1 (replica)\t2 minutes ago (overdue)\n";
        let fitted = fit(text, 40);
        assert!(
            fitted.contains("staging_data") && fitted.contains("2m ago (overdue)"),
            "{fitted}"
        );
    }

    #[test]
    fn figures_and_the_names_of_images_stay_whole() {
        for (text, kept) in [
            (
                "CONTAINER ID\tNAME\tCPU %\tMEM USAGE / LIMIT\tMEM %\tNET I/O\tBLOCK I/O\tPIDS\n\
                 0123456789ab\tshop_web.2.swzcg88fj6wjwgoj5jq23zc6x\t0.00%\t220KiB / 23.52GiB\t0.00%\t180B / 42B\t0B / 0B\t1\n",
                "shop_web.2  0.00%  220KiB / 23.52GiB  180B / 42B",
            ),
            (
                "REPOSITORY\tTAG\tIMAGE ID\tSIZE\n\
                 registry.of-a-long-name.example.com:5000/some/team/and/project/front\t1\t0123456789ab\t2MB\n",
                "/project/front  1  ",
            ),
            (
                "ID\tNAME\tIMAGE\tNODE\tCURRENT STATE\tPORTS\n\
                 abcdefghijkl\tapp_agent.swzcg88fj6wjwgoj5jq23zc6x\tapp:1\tone\tRunning 16 seconds ago\t*:8201->8000/tcp\n",
                "app_agent.swz…  app:1  one   Running 16s ago  *:8201->8000/tcp",
            ),
            (
                "ID\tNAME\tMODE\tREPLICAS\tIMAGE\n\
                 abcdefghijkl\tshop_migrate\treplicated job\t0/1 (1/1 completed)\texample.com/shop/migrations:1\n",
                "replicated job  0/1 (1/1 completed)",
            ),
            (
                "ID\tNAME\tIMAGE\tNODE\tDESIRED STATE\tCURRENT STATE\n\
                 abcdefghijkl\tshop_web.1\texample.com/app:1\tthree\tShutdown\tRunning 16 seconds ago\n",
                "Shutdown       Running 16s ago",
            ),
            (
                "ID\tHOSTNAME\tSTATUS\tAVAILABILITY\tMANAGER STATUS\tENGINE VERSION\n\
                 swzcg88fj6wjwgoj5jq23zc6x *\tmachine-1\tDisconnected\tActive\tReachable\t0.2.0\n",
                "swzcg88fj6wj *  machine-1  Disconnected",
            ),
            (
                "ID\tNAME\tIMAGE\tNODE\tDESIRED STATE\tCURRENT STATE\tERROR\tPORTS\n\
                 abcdefghijkl\tshop_frontend.1\tlocalhost:5000/team/app:1\tmachine-1\tShutdown\tFailed about a minute ago\t\"task: non-zero exit (1)\"\t\n",
                "…/app:1  machine-1  Failed 1m ago",
            ),
        ] {
            let fitted = fit(text, 80);
            assert!(fitted.contains(kept), "{fitted}");
            assert!(fitted.lines().all(|line| width(line) <= 80), "{fitted}");
        }
    }

    #[test]
    fn what_must_stay_whole_and_does_not_fit_stands_in_paragraphs() {
        let text = "ID\tNAME\tERROR\n1\tweb.1\t\n2\tweb.2\tthe whole reason\n";
        assert_eq!(whole(text, 80), align(text));
        assert_eq!(
            whole(text, 30),
            "ID     1\nNAME   web.1\n\nID     2\nNAME   web.2\nERROR  the whole reason\n"
        );
        assert_eq!(whole("ID\tNAME\n", 5), align("ID\tNAME\n"));
    }

    #[test]
    fn a_name_that_leaves_no_room_cuts_nothing_else() {
        let text = format!(
            "ID\tNAME\tMODE\tREPLICAS\tIMAGE\n1\t{}\treplicated\t1/1\tshoal/hello\n",
            "n".repeat(60)
        );
        assert_eq!(fit(&text, 80), whole(&text, 80));
    }

    #[test]
    fn a_narrow_terminal_gets_what_matters() {
        let text = "ID\tNAME\tERROR\tPORTS\nswzcg88fj6wjwgoj5jq23zc6x *\tweb.1\t\t80\n";
        assert_eq!(fit(text, 80), align(text));
        assert_eq!(
            fit(text, 45),
            "ID                           NAME   PORTS\nswzcg88fj6wjwgoj5jq23zc6x *  web.1  80\n"
        );
        assert_eq!(
            fit(text, 30),
            "ID              NAME   PORTS\nswzcg88fj6wj *  web.1  80\n"
        );
        let long = format!("A\tB\nx\t{}\n", "y".repeat(50));
        assert!(fit(&long, 30).ends_with("yy…\n"), "{}", fit(&long, 30));
    }

    #[test]
    fn of_containers_what_is_typed_next_stays() {
        let text = "CONTAINER ID\tIMAGE\tCOMMAND\tCREATED\tSTATUS\tPORTS\tNAMES\n\
            abcdefghijkl\tregistry.example.com/shop/web:1.2.3\t\"/bin/server --all\"\t19 seconds ago\tUp 19 seconds (healthy)\t\
            0.0.0.0:8080->80/tcp, [::]:8080->80/tcp\tshop-web-1\n";
        let fitted = fit(text, 80);
        for word in [
            "shop-web-1",
            "Up 19 seconds (healthy)",
            "8080->80/tcp",
            "abcdefghijkl",
        ] {
            assert!(fitted.contains(word), "{fitted}");
        }
        assert!(
            !fitted.contains("COMMAND") && fitted.lines().all(|line| width(line) <= 80),
            "{fitted}"
        );
    }

    #[test]
    fn a_table_of_tasks_has_room_on_a_usual_terminal() {
        let text = "ID\tNAME\tIMAGE\tNODE\tDESIRED STATE\tCURRENT STATE\tERROR\tPORTS\n\
            abcdefghijkl\tshop_frontend.1\tregistry.example.com/a/b:1\tmachine-number-1\tRunning\tPreparing 9 seconds ago\t\"No such image: registry.exampl…\"\t*:80->80/tcp\n";
        let widest = |text: &str| text.lines().map(|line| width(line.trim_end())).max();
        let fitted = fit(text, 80);
        assert!(widest(&fitted) <= Some(80), "{fitted}");
        assert!(fitted.contains("shop_frontend.1  "), "{fitted}");
        let fitted = fit(text, 60);
        assert!(widest(&fitted) <= Some(60), "{fitted}");
        assert!(fitted.starts_with("NAME"), "{fitted}");
    }
}
