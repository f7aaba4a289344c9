//! The state of the screen, and its changes for keys, responses and log lines.

use std::collections::VecDeque;

use jiff::Timestamp;
use shoal_api_types::wire::{Overview, OverviewQuery, OverviewTable};
use shoal_project::text::human;
use shoal_types::text::without_colors;

use super::{
    keys::Key,
    rows::{self, Row, Target},
};

/// The tables that the number keys select.
pub(super) const TABS: [OverviewTable; 5] = [
    OverviewTable::Services,
    OverviewTable::Stacks,
    OverviewTable::Nodes,
    OverviewTable::Tasks,
    OverviewTable::Problems,
];
const SORTS: [&str; 4] = ["", "cpu", "memory", "name"];
/// The lines of a list screen that are not rows.
const CHROME_LINES: usize = 8;
const MAX_PAGE_ROWS: usize = 1000;
const MAX_SEARCH_CHARS: usize = 60;
const MAX_LOG_LINES: usize = 2000;
const MAX_LOG_LINE_CHARS: usize = 4000;

/// A table, narrowed to an object.
#[derive(Debug, Clone)]
pub(super) struct List {
    pub(super) table: OverviewTable,
    /// The object that the user opened, and its name.
    pub(super) parent: Option<(Target, String)>,
    pub(super) search: String,
    pub(super) sort: &'static str,
    /// The position of the selected row in the whole table.
    pub(super) cursor: usize,
}

impl List {
    fn new(table: OverviewTable, parent: Option<(Target, String)>) -> Self {
        Self {
            table,
            parent,
            search: String::new(),
            sort: SORTS[0],
            cursor: 0,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Logs {
    pub(super) name: String,
    pub(super) lines: VecDeque<String>,
    /// The number of lines below the screen. While it is 0, the screen follows new lines.
    pub(super) scrolled: usize,
}

impl Logs {
    /// Appends output whose lines may start with the attributes that identify their task.
    pub(super) fn push(&mut self, text: &str) {
        for line in text.lines() {
            let (details, message) = line.split_once(' ').unwrap_or((line, ""));
            let mut pairs = details.split(',');
            let line = match pairs.find_map(|pair| pair.strip_prefix("com.docker.swarm.task.id=")) {
                Some(task) => format!("{task:.6} | {message}"),
                None => line.to_owned(),
            };
            if self.lines.len() == MAX_LOG_LINES {
                self.lines.pop_front();
            }
            let line = without_colors(&line).replace('\t', "    ");
            self.lines
                .push_back(human::ellipsis(&line, MAX_LOG_LINE_CHARS));
            if self.scrolled > 0 {
                self.scrolled = (self.scrolled + 1).min(self.lines.len() - 1);
            }
        }
    }
}

/// The IO that a key requests.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Quit,
    FollowLogs(Target),
    Shell(Target),
}

#[derive(Debug)]
pub(super) struct Model {
    pub(super) width: usize,
    pub(super) height: usize,
    pub(super) list: List,
    /// The lists that Esc returns to.
    history: Vec<List>,
    pub(super) overview: Overview,
    /// The request that `overview` answers.
    answered: Option<OverviewQuery>,
    pub(super) logs: Option<Logs>,
    pub(super) is_typing: bool,
    /// The result of the last key, if it failed.
    pub(super) notice: String,
    /// The error of the last request, if it failed.
    pub(super) error: String,
}

impl Model {
    pub(super) fn new(width: usize, height: usize) -> Self {
        Self {
            width,
            height,
            list: List::new(TABS[0], None),
            history: Vec::new(),
            overview: Overview::default(),
            answered: None,
            logs: None,
            is_typing: false,
            notice: String::new(),
            error: String::new(),
        }
    }

    pub(super) fn page_rows(&self) -> usize {
        self.height
            .saturating_sub(CHROME_LINES)
            .clamp(1, MAX_PAGE_ROWS)
    }

    /// Returns the position of the page's first row in the whole table.
    pub(super) fn offset(&self) -> usize {
        self.list.cursor - self.list.cursor % self.page_rows()
    }

    /// Returns the request for the rows on the screen.
    pub(super) fn query(&self) -> OverviewQuery {
        let mut query = OverviewQuery {
            tables: vec![self.list.table, OverviewTable::Problems],
            search: self.list.search.clone(),
            sort: self.list.sort.to_owned(),
            offset: self.offset() as u64,
            limit: self.page_rows() as u64,
            ..OverviewQuery::default()
        };
        match self.list.parent.clone() {
            Some((Target::Stack(name), _)) => query.stack = name,
            Some((Target::Service(name), _)) => query.service = name,
            Some((Target::Node(name), _)) => query.node = name,
            _ => {}
        }
        query
    }

    /// Returns whether the rows on the screen have arrived.
    pub(super) fn is_loaded(&self) -> bool {
        self.answered == Some(self.query())
    }

    pub(super) fn rows(&self, now: Timestamp) -> Vec<Row> {
        if !self.is_loaded() {
            return Vec::new();
        }
        rows::rows(self.list.table, &self.overview, now)
    }

    fn selected(&self) -> Option<Row> {
        let rows = self.rows(Timestamp::UNIX_EPOCH);
        rows.into_iter().nth(self.list.cursor - self.offset())
    }

    /// Accepts the response to [`Self::query`]. The cursor follows its row, so that a key acts on the row that the user chose.
    pub(super) fn receive(&mut self, overview: Overview) {
        let selected = self.selected();
        self.answered = Some(self.query());
        self.overview = overview;
        self.error.clear();
        let rows = self.rows(Timestamp::UNIX_EPOCH);
        let moved = selected.and_then(|old| rows.iter().position(|row| row.id == old.id));
        let cursor = moved.map_or(self.list.cursor, |position| self.offset() + position);
        self.list.cursor = cursor.min(self.last_row());
    }

    fn last_row(&self) -> usize {
        usize::try_from(self.overview.total.saturating_sub(1)).unwrap_or(usize::MAX)
    }

    pub(super) fn press(&mut self, key: Key) -> Option<Action> {
        self.notice.clear();
        if key == Key::Interrupt || (key == Key::Char('q') && !self.is_typing) {
            return Some(Action::Quit);
        }
        if self.is_typing {
            self.edit_search(key);
            return None;
        }
        let page = self.page_rows();
        let is_back = matches!(key, Key::Escape | Key::Left | Key::Backspace);
        if let Some(logs) = &mut self.logs {
            let last = logs.lines.len().saturating_sub(1);
            let bottom = last.saturating_sub(logs.scrolled);
            logs.scrolled = last - moved(bottom, key, page, last).unwrap_or(bottom);
            if is_back {
                self.logs = None;
            }
            return None;
        }
        if let Some(cursor) = moved(self.list.cursor, key, page, self.last_row()) {
            self.list.cursor = cursor;
            return None;
        }
        match key {
            _ if is_back && !self.list.search.is_empty() => self.edit_search(Key::Escape),
            _ if is_back => {
                if let Some(previous) = self.history.pop() {
                    self.list = previous;
                }
            }
            Key::Char(digit @ '1'..='5') => self.open_tab(digit as usize - '1' as usize),
            Key::Tab => {
                let current = TABS.iter().position(|table| *table == self.list.table);
                self.open_tab(current.map_or(0, |index| (index + 1) % TABS.len()));
            }
            Key::Char('/') => self.is_typing = true,
            Key::Char('o') => {
                let current = SORTS.iter().position(|sort| *sort == self.list.sort);
                self.list.sort = SORTS[current.map_or(0, |index| (index + 1) % SORTS.len())];
                self.list.cursor = 0;
            }
            Key::Enter | Key::Right | Key::Char('t' | 'l' | 's') => return self.act(key),
            _ => {}
        }
        None
    }

    fn open_tab(&mut self, index: usize) {
        self.history.clear();
        self.list = List::new(TABS[index], None);
    }

    fn edit_search(&mut self, key: Key) {
        let search = &mut self.list.search;
        match key {
            Key::Char(c) if search.chars().count() < MAX_SEARCH_CHARS => search.push(c),
            Key::Backspace => _ = search.pop(),
            Key::Escape => search.clear(),
            _ => {}
        }
        self.is_typing = !matches!(key, Key::Enter | Key::Escape);
        self.list.cursor = 0;
    }

    /// Handles a key that acts on the selected row.
    fn act(&mut self, key: Key) -> Option<Action> {
        let Row { name, target, .. } = self.selected()?;
        let has_output = matches!(target, Target::Service(_) | Target::Task { .. });
        let table = match (key, &target) {
            (Key::Char('l' | 's'), _) if !has_output => {
                "Select a service or a task first".clone_into(&mut self.notice);
                return None;
            }
            (Key::Char('s'), _) => return Some(Action::Shell(target)),
            (Key::Char('t'), Target::Task { .. }) | (_, Target::None) => return None,
            (Key::Char('l'), _) | (_, Target::Task { .. }) => {
                self.logs = Some(Logs {
                    name,
                    ..Logs::default()
                });
                return Some(Action::FollowLogs(target));
            }
            (Key::Enter | Key::Right, Target::Stack(_)) => OverviewTable::Services,
            _ => OverviewTable::Tasks,
        };
        let name = match &target {
            Target::Service(service) => service.clone(),
            _ => name,
        };
        let opened = List::new(table, Some((target, name)));
        self.history.push(std::mem::replace(&mut self.list, opened));
        None
    }
}

/// Returns the position after `key`, or `None` if the key does not move.
fn moved(position: usize, key: Key, page: usize, last: usize) -> Option<usize> {
    let position = match key {
        Key::Up | Key::Char('k') => position.saturating_sub(1),
        Key::Down | Key::Char('j') => position + 1,
        Key::PageUp => position.saturating_sub(page),
        Key::PageDown | Key::Char(' ') => position + page,
        Key::Home | Key::Char('g') => 0,
        Key::End | Key::Char('G') => last,
        _ => return None,
    };
    Some(position.min(last))
}
