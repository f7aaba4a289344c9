//! Lists: `--format`, `-q`, tables and JSON lines.

use serde_json::{Map, Value};

use super::{fit, printable, tabs};
use crate::{
    error::Result,
    template::{Scope, Template, TemplateError},
};

/// What a kind of list shows.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Columns {
    /// Docker's type of a row, named when a template asks for a column that there is not.
    pub(crate) kind: &'static str,
    /// Names of columns and their titles.
    pub(crate) titles: &'static [(&'static str, &'static str)],
    /// The template of the plain table, without `table`.
    pub(crate) table: &'static str,
}

/// One line of a list.
#[derive(Debug, Clone, Default)]
pub(crate) struct Row {
    fields: Map<String, Value>,
    labels: Option<Map<String, Value>>,
}

impl Row {
    pub(crate) fn new<const N: usize>(fields: [(&str, Value); N]) -> Self {
        Self {
            fields: fields
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
            labels: None,
        }
    }

    /// Lets a template ask for `.Label "name"`.
    pub(crate) fn with_labels(mut self, labels: &Value) -> Self {
        self.labels = Some(labels.as_object().cloned().unwrap_or_default());
        self
    }
}

/// The text of a list where no terminal limits it.
#[cfg(test)]
pub(crate) fn render(format: &str, quiet: bool, columns: &Columns, rows: &[Row]) -> Result<String> {
    fitted(format, quiet, columns, rows, None)
}

/// The format of a list that is not to be cut, not even to fit a terminal.
pub(crate) fn uncut(format: String, no_trunc: bool) -> String {
    if no_trunc && format.is_empty() {
        return "table".to_owned();
    }
    format
}

/// The text of a list. `format` is what the user wrote after `--format`, empty when nothing; a table without a format of the
/// user's own fits a terminal of `most` columns.
pub(crate) fn fitted(
    format: &str,
    quiet: bool,
    columns: &Columns,
    rows: &[Row],
    most: Option<usize>,
) -> Result<String> {
    let (text, is_table) = cells(format, quiet, columns, rows)?;
    Ok(match most.filter(|_| format.is_empty()) {
        _ if !is_table => text,
        Some(most) => fit::fit(&text, most),
        None => tabs::align(&text),
    })
}

/// Docker's blocks of `key: value`, one a row. Lists that it has no `raw` for make a line of each column.
fn raw(columns: &Columns, quiet: bool) -> String {
    let line = |(name, _): &(&str, &str)| format!("{}: {{{{.{name}}}}}\n", name.to_lowercase());
    let mut text = match columns.kind {
        "*formatter.ContainerContext" => "container_id: {{.ID}}\nimage: {{.Image}}\ncommand: {{.Command}}\ncreated_at: {{.CreatedAt}}\nstate:{{pad .State 1 0}}\nstatus:{{pad .Status 1 0}}\nnames: {{.Names}}\nlabels:{{pad .Labels 1 0}}\nports:{{pad .Ports 1 0}}\n".to_owned(),
        "*formatter.imageContext" => "repository: {{.Repository}}\ntag: {{.Tag}}\nimage_id: {{.ID}}\ncreated_at: {{.CreatedAt}}\nvirtual_size: {{.Size}}\n".to_owned(),
        "*formatter.volumeContext" => "name: {{.Name}}\ndriver: {{.Driver}}\n".to_owned(),
        "*network.networkContext" => "network_id: {{.ID}}\nname: {{.Name}}\ndriver: {{.Driver}}\nscope: {{.Scope}}\n".to_owned(),
        _ => columns.titles.iter().map(line).collect(),
    };
    if columns.kind == "*formatter.ContainerContext" && columns.table.contains(".Size") {
        text.push_str("size: {{.Size}}\n");
    }
    if quiet {
        let id = text.lines().find(|line| line.contains("{{.ID}}"));
        let first = || text.lines().next();
        return id.or_else(first).unwrap_or_default().to_owned();
    }
    text
}

/// Names the columns that there are, where a template asks for another.
fn with_columns(error: TemplateError, columns: &Columns) -> TemplateError {
    match error {
        TemplateError::UnknownField { at, field, kind } if kind == columns.kind => {
            let names = columns.titles.iter().map(|(name, _)| format!(".{name}"));
            let names: Vec<String> = names.collect();
            let message = format!(
                "can't evaluate field {field}. There are: {}",
                names.join(", ")
            );
            TemplateError::Execute { at, message }
        }
        other => other,
    }
}

/// The same with tabs between cells, and whether it is a table.
fn cells(format: &str, quiet: bool, columns: &Columns, rows: &[Row]) -> Result<(String, bool)> {
    let quiet_table = quiet && (format.is_empty() || format == "table");
    let (template, table) = match format {
        _ if quiet_table => ("{{.ID}}".to_owned(), false),
        "" | "table" => (columns.table.to_owned(), true),
        "json" => ("{{json .}}".to_owned(), false),
        "raw" => (raw(columns, quiet), false),
        // A template that begins with `table` has a line of titles.
        format => match format.strip_prefix("table") {
            Some(rest) => (rest.to_owned(), true),
            None => (format.to_owned(), false),
        },
    };
    let template = template
        .trim_matches(' ')
        .replace("\\t", "\t")
        .replace("\\n", "\n");
    let template = Template::parse(&template)?;
    let mut text = String::new();
    if table {
        let titles: Map<String, Value> = columns
            .titles
            .iter()
            .map(|(name, title)| ((*name).to_owned(), (*title).into()))
            .collect();
        let scope = Scope {
            header: true,
            ..Scope::default()
        };
        text.push_str(&template.execute(&Value::Object(titles), scope)?);
        text.push('\n');
    }
    for row in rows {
        let (mut fields, mut labels) = (Value::Object(row.fields.clone()), row.labels.clone());
        // A line break in a name must not look like another row.
        if table {
            fields = printable::cells(&fields);
            let cells = |(key, value)| (key, printable::cells(&value));
            labels = labels.map(|labels| labels.into_iter().map(cells).collect());
        }
        let scope = Scope {
            strict: Some(columns.kind),
            labels: labels.as_ref(),
            ..Scope::default()
        };
        let line = template.execute(&fields, scope);
        text.push_str(&line.map_err(|error| with_columns(error, columns))?);
        text.push('\n');
    }
    Ok((text, table))
}

/// Prints a list; a table without a format of the user's own fits the terminal.
pub(crate) fn print(format: &str, quiet: bool, columns: &Columns, rows: &[Row]) -> Result {
    write(&fitted(format, quiet, columns, rows, super::columns())?)
}

/// As [`print`]; with `no_trunc` nothing is cut to fit a terminal.
pub(crate) fn print_whole(
    format: &str,
    quiet: bool,
    no_trunc: bool,
    columns: &Columns,
    rows: &[Row],
) -> Result {
    match super::columns().filter(|_| no_trunc && format.is_empty() && !quiet) {
        Some(most) => write(&fit::whole(&cells(format, quiet, columns, rows)?.0, most)),
        None => print(format, quiet, columns, rows),
    }
}

fn write(text: &str) -> Result {
    if super::is_terminal() {
        super::write(printable::lines(text).as_bytes())
    } else {
        super::write(text)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const COLUMNS: Columns = Columns {
        kind: "*service.serviceContext",
        titles: &[("ID", "ID"), ("Name", "NAME"), ("Image", "IMAGE")],
        table: "{{.ID}}\t{{.Name}}\t{{.Image}}",
    };

    fn rows() -> Vec<Row> {
        vec![
            Row::new([
                ("ID", "abcdefghijkl".into()),
                ("Name", "web".into()),
                ("Image", "a:1".into()),
            ])
            .with_labels(&json!({"tier": "front"})),
            Row::new([
                ("ID", "x".into()),
                ("Name", "a-longer-name".into()),
                ("Image", "".into()),
            ])
            .with_labels(&json!({})),
        ]
    }

    fn text(format: &str, quiet: bool) -> String {
        render(format, quiet, &COLUMNS, &rows()).unwrap()
    }

    #[test]
    fn every_format_has_its_look() {
        assert_eq!(
            text("", false),
            "ID             NAME            IMAGE\n\
             abcdefghijkl   web             a:1\n\
             x              a-longer-name   \n"
        );
        assert_eq!(text("", true), "abcdefghijkl\nx\n");
        assert_eq!(
            text("json", false).lines().next().unwrap(),
            r#"{"ID":"abcdefghijkl","Image":"a:1","Name":"web"}"#
        );
        assert_eq!(
            text("{{.Name}}: {{upper .ID}}", false),
            "web: ABCDEFGHIJKL\na-longer-name: X\n"
        );
        assert_eq!(
            text(r#"table {{.Name}}\t{{.Label "tier"}}"#, false),
            "NAME            tier\nweb             front\na-longer-name   \n"
        );
        let error = render("{{.Foo}}", false, &COLUMNS, &rows()).unwrap_err();
        let error = error.to_string();
        assert!(error.ends_with("There are: .ID, .Name, .Image"), "{error}");
        assert_eq!(
            text("raw", false),
            "id: abcdefghijkl\nname: web\nimage: a:1\n\nid: x\nname: a-longer-name\nimage: \n\n"
        );
        assert_eq!(text("raw", true), "id: abcdefghijkl\nid: x\n");
    }

    #[test]
    fn a_table_has_a_line_a_row_whatever_users_wrote() {
        let row = Row::new([
            ("ID", "x".into()),
            ("Name", "a\nFAKE\tROW\x1b[2J".into()),
            ("Image", "".into()),
        ]);
        let text = render("", false, &COLUMNS, std::slice::from_ref(&row)).unwrap();
        assert_eq!(text.lines().count(), 2, "{text}");
        assert!(text.contains("a\\nFAKE\\tROW\\x1b[2J"), "{text}");
        // Programs get what was written.
        let raw = render("{{.Name}}", false, &COLUMNS, &[row]).unwrap();
        assert_eq!(raw, "a\nFAKE\tROW\x1b[2J\n");
    }
}
