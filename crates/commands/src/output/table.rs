//! Prints lists as tables, as JSON lines, or through a `--format` template.

use std::fmt::Display;

use serde_json::{Map, Value};
use shoal_project::text::{printable, tabs};

use super::fit;
use crate::{
    error::Result,
    template::{Scope, Template, TemplateError},
};

/// The columns of one kind of list.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Columns {
    /// The Go type of a row in Docker's client.
    pub(crate) kind: &'static str,
    /// The name and title of each column.
    /// `--quiet` prints the first column.
    pub(crate) titles: &'static [(&'static str, &'static str)],
    /// The template of the default table, without the `table` prefix.
    pub(crate) table: &'static str,
}

/// One row of a list.
#[derive(Debug, Clone, Default)]
pub(crate) struct Row {
    fields: Map<String, Value>,
    labels: Option<Map<String, Value>>,
}

impl Row {
    /// Adds a text column.
    pub(crate) fn with(self, column: &str, text: impl Display) -> Self {
        self.with_value(column, text.to_string())
    }

    /// Adds a column that keeps its JSON type in templates.
    pub(crate) fn with_value(mut self, column: &str, value: impl Into<Value>) -> Self {
        self.fields.insert(column.to_owned(), value.into());
        self
    }

    /// Adds the column `Labels`, and enables `.Label "name"` in templates.
    pub(crate) fn with_labels<'a>(
        mut self,
        labels: impl IntoIterator<Item = (&'a String, &'a String)>,
    ) -> Self {
        let (mut pairs, mut map) = (Vec::new(), Map::new());
        for (key, value) in labels {
            pairs.push(format!("{key}={value}"));
            map.insert(key.clone(), value.as_str().into());
        }
        self.labels = Some(map);
        self.with("Labels", pairs.join(","))
    }
}

/// Renders a list without a width limit.
#[cfg(test)]
pub(crate) fn render(format: &str, quiet: bool, columns: &Columns, rows: &[Row]) -> Result<String> {
    fitted(format, quiet, columns, rows, None)
}

/// Renders a list. `format` is the value of `--format`, or empty. The default table is shortened to `most` columns.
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

/// Returns the template of the `raw` format: one block of `key: value` lines per row.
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

/// Adds the valid column names to the error for an unknown column.
fn with_columns(error: TemplateError, columns: &Columns) -> TemplateError {
    match error {
        TemplateError::UnknownField { at, field, kind } if kind == columns.kind => {
            let names = columns.titles.iter().map(|(name, _)| format!(".{name}"));
            let names: Vec<String> = names.collect();
            let message = format!(
                "can't evaluate field {field}. Available fields: {}",
                names.join(", ")
            );
            TemplateError::Execute { at, message }
        }
        other => other,
    }
}

/// Expands `\t` and `\n` in a `--format` template.
pub(crate) fn unescape(format: &str) -> String {
    format.replace("\\t", "\t").replace("\\n", "\n")
}

/// Renders a list with tabs between the cells, and returns whether it is a table.
fn cells(format: &str, quiet: bool, columns: &Columns, rows: &[Row]) -> Result<(String, bool)> {
    let quiet_table = quiet && (format.is_empty() || format == "table");
    let (template, table) = match format {
        _ if quiet_table => (["{{.", columns.titles[0].0, "}}"].concat(), false),
        "" | "table" => (columns.table.to_owned(), true),
        "json" => ("{{json .}}".to_owned(), false),
        "raw" => (raw(columns, quiet), false),
        // A template that begins with `table` has a line of titles.
        format => match format.strip_prefix("table") {
            Some(rest) => (rest.to_owned(), true),
            None => (format.to_owned(), false),
        },
    };
    let template = Template::parse(&unescape(template.trim_matches(' ')))?;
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

/// Prints a list. The default table is shortened to fit the terminal.
pub(crate) fn print(format: &str, quiet: bool, columns: &Columns, rows: &[Row]) -> Result {
    write(&fitted(
        format,
        quiet,
        columns,
        rows,
        crate::output::columns(),
    )?)
}

/// Like [`print`], but does not shorten anything if `no_trunc` is set.
pub(crate) fn print_whole(
    format: &str,
    quiet: bool,
    no_trunc: bool,
    columns: &Columns,
    rows: &[Row],
) -> Result {
    match crate::output::columns().filter(|_| no_trunc && format.is_empty() && !quiet) {
        Some(most) => write(&fit::whole(&cells(format, quiet, columns, rows)?.0, most)),
        None => print(format, quiet, columns, rows),
    }
}

fn write(text: &str) -> Result {
    if crate::output::is_terminal() {
        crate::output::write(printable::lines(text).as_bytes())
    } else {
        crate::output::write(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COLUMNS: Columns = Columns {
        kind: "*service.serviceContext",
        titles: &[("ID", "ID"), ("Name", "NAME"), ("Image", "IMAGE")],
        table: "{{.ID}}\t{{.Name}}\t{{.Image}}",
    };

    fn row(id: &str, name: &str, image: &str) -> Row {
        Row::default()
            .with("ID", id)
            .with("Name", name)
            .with("Image", image)
    }

    fn rows() -> Vec<Row> {
        vec![
            row("abcdefghijkl", "web", "a:1").with_labels([(&"tier".into(), &"front".into())]),
            row("x", "a-longer-name", "").with_labels([]),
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
            r#"{"ID":"abcdefghijkl","Image":"a:1","Labels":"tier=front","Name":"web"}"#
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
        assert!(
            error.ends_with("Available fields: .ID, .Name, .Image"),
            "{error}"
        );
        assert_eq!(
            text("raw", false),
            "id: abcdefghijkl\nname: web\nimage: a:1\n\nid: x\nname: a-longer-name\nimage: \n\n"
        );
        assert_eq!(text("raw", true), "id: abcdefghijkl\nid: x\n");
    }

    #[test]
    fn a_table_has_a_line_a_row_whatever_users_wrote() {
        let row = row("x", "a\nFAKE\tROW\x1b[2J", "");
        let text = render("", false, &COLUMNS, std::slice::from_ref(&row)).unwrap();
        assert_eq!(text.lines().count(), 2, "{text}");
        assert!(text.contains("a\\nFAKE\\tROW\\x1b[2J"), "{text}");
        // Other formats are not escaped.
        let raw = render("{{.Name}}", false, &COLUMNS, &[row]).unwrap();
        assert_eq!(raw, "a\nFAKE\tROW\x1b[2J\n");
    }
}
