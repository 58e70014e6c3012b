//! A sheet is the content of a page: a heading, tiles with one number each, and cards with a table
//! or a picture each.
//!
//! All strings are plain text. `templates/console/sheet.html` escapes them, so pages need not.

use super::draw::{Bars, Chart, Picture};
use super::limits::ROWS_MAX;
use super::routes::Page;
use super::show;
use askama::Template;

#[derive(Template, Default)]
#[template(path = "console/sheet.html", whitespace = "minimize")]
pub struct Sheet {
    pub title: String,
    /// The kind of object that the title names, if the title is a user-chosen name.
    pub kind: Option<&'static str>,
    pub lead: String,
    pub links: Vec<Link>,
    pub actions: Vec<Action>,
    pub search: Option<Search>,
    pub tiles: Vec<Tile>,
    pub cards: Vec<Card>,
}

pub struct Link {
    pub text: &'static str,
    pub to: Page,
}

/// A search field.
pub struct Search {
    pub label: &'static str,
    /// The URL's parameter for the text.
    pub parameter: &'static str,
    pub text: String,
    /// The list's order, which a search keeps.
    pub sort: String,
}

/// A button that changes the cluster. On a click, the console's JavaScript asks for confirmation,
/// shows the equivalent command, and calls the HTTP API.
pub struct Action {
    /// The button's label.
    pub verb: &'static str,
    /// The dialog's title, and the button's name for screen readers.
    pub title: String,
    pub consequence: &'static str,
    pub method: &'static str,
    /// The API URL to call. The login cookie authorizes only the calls that
    /// `security::browser::is_console` lists.
    pub url: String,
    /// The equivalent `tercet` command, without the trailing arguments in `last_words`.
    pub command: String,
    pub last_words: String,
    pub care: Care,
}

/// The kind of confirmation that an action needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Care {
    Harmless,
    Destroys,
    NeedsReason,
    /// Destroys nothing, and asks for the text to send as the request's body.
    NeedsPayload,
}

/// A status colour. Colour is never the only indicator: the accompanying text also gives the
/// status.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub enum Tone {
    #[default]
    Plain,
    Good,
    Info,
    Warn,
    Bad,
}

pub struct Tile {
    label: &'static str,
    value: String,
    note: String,
    tone: Tone,
    spark: Option<Chart>,
}

pub struct Card {
    title: &'static str,
    note: String,
    /// The `tercet` command that shows the same data.
    command: String,
    is_half: bool,
    /// Notes about data that the card cannot show.
    missing: Vec<String>,
    content: Content,
    /// The address to which each column's title leads, if any.
    column_links: Vec<Option<String>>,
    /// Links below the content.
    links: Vec<Link>,
}

pub enum Content {
    /// A placeholder that explains why the card is empty, and how to get data into it.
    Empty(&'static str),
    /// User data, such as a cache value, shown as text.
    Text(String),
    Table(Table),
    /// Pairs of label and value.
    Facts(Vec<(&'static str, Cell)>),
    /// Lines, each with its indentation level.
    Steps(Vec<(usize, Vec<Cell>)>),
    /// The replica map: a row per node and a column per shard.
    Map(Table),
    /// A square for each cache entry, grouped by near cache.
    Squares(Vec<(String, Vec<Square>)>),
    Chart(Chart),
    Bars(Bars),
    Picture(Picture),
    /// Log lines, each with a time, a level and a message.
    Log(Vec<[Cell; 3]>),
}

pub struct Table {
    pub columns: Vec<String>,
    pub rows: Vec<Vec<Cell>>,
}

pub struct Square {
    pub symbol: &'static str,
    /// The CSS class for the key's state.
    pub class: &'static str,
    pub key: String,
    pub title: String,
    pub to: Page,
}

#[derive(Default)]
pub struct Cell {
    text: String,
    /// The cell's CSS class.
    kind: &'static str,
    tone: Tone,
    /// Small print below the text.
    note: String,
    href: Option<String>,
    /// A percentage, drawn as a bar beside the text.
    meter: Option<u32>,
    action: Option<Action>,
    /// Links, one in each line.
    items: Vec<Cell>,
}

impl Link {
    pub fn new(text: &'static str, to: Page) -> Link {
        Link { text, to }
    }
}

impl Search {
    /// Creates a field that searches by a prefix.
    pub fn new(label: &'static str, prefix: &[u8]) -> Option<Search> {
        let text = String::from_utf8_lossy(prefix).into_owned();
        Some(Search { label, parameter: "prefix", text, sort: String::new() })
    }
}

impl Tone {
    /// Returns this tone if `count` is not zero, and otherwise the plain tone.
    pub fn if_any(self, count: impl Into<u64>) -> Tone {
        if count.into() > 0 { self } else { Tone::Plain }
    }

    fn class(self) -> &'static str {
        match self {
            Tone::Plain => "plain",
            Tone::Good => "good",
            Tone::Info => "info",
            Tone::Warn => "warn",
            Tone::Bad => "bad",
        }
    }
}

impl Tile {
    pub fn new(label: &'static str, value: String) -> Tile {
        Tile { label, value, note: String::new(), tone: Tone::Plain, spark: None }
    }

    pub fn count(label: &'static str, count: impl Into<u64>) -> Tile {
        Tile::new(label, show::count(count))
    }

    /// Creates a tile that shows a count, highlighted unless the count is zero.
    pub fn alarm(label: &'static str, count: u64, tone: Tone) -> Tile {
        Tile::count(label, count).tone(tone.if_any(count))
    }

    /// Creates a tile that shows the latest value of a time series above a sparkline.
    pub fn series(
        label: &'static str,
        series: &[(std::time::Instant, f64)],
        format: fn(f64) -> String,
    ) -> Tile {
        let value = show::or_nothing(series.last().map(|(_, last)| format(*last)));
        Tile { spark: Some(Chart::new(&[(label, series)], format)), ..Tile::new(label, value) }
    }

    pub fn note(self, note: impl Into<String>) -> Tile {
        Tile { note: note.into(), ..self }
    }

    pub fn tone(self, tone: Tone) -> Tile {
        Tile { tone, ..self }
    }
}

impl Card {
    pub fn new(title: &'static str, content: Content) -> Card {
        Card {
            title,
            note: String::new(),
            command: String::new(),
            is_half: false,
            missing: Vec::new(),
            content,
            column_links: Vec::new(),
            links: Vec::new(),
        }
    }

    /// Creates a card with a table that is truncated to [`ROWS_MAX`] rows, with a note if there are
    /// more.
    pub fn table(
        title: &'static str,
        columns: &[&str],
        rows: impl IntoIterator<Item = Vec<Cell>>,
    ) -> Card {
        let mut rest = rows.into_iter();
        let card = Card::whole_table(title, columns, rest.by_ref().take(ROWS_MAX).collect());
        card.warn_of_missing(rest.next().map(|_| format!("Only the first {ROWS_MAX} are shown.")))
    }

    /// Creates a card with a table that is never truncated. The caller must limit the number of
    /// rows.
    pub fn whole_table(title: &'static str, columns: &[&str], rows: Vec<Vec<Cell>>) -> Card {
        let columns = columns.iter().map(|it| String::from(*it)).collect();
        Card::new(title, Content::Table(Table { columns, rows }))
    }

    /// Replaces a table that has no rows with the explanation `why`. If some data could not be
    /// fetched, `why` may be untrue, so "Nothing to show." is used instead.
    pub fn or_empty(mut self, why: &'static str) -> Card {
        if matches!(&self.content, Content::Table(table) if table.rows.is_empty()) {
            let why = if self.missing.is_empty() { why } else { "Nothing to show." };
            self.content = Content::Empty(why);
        }
        self
    }

    /// Creates a card that reports a failed query.
    pub fn failed(title: &'static str, why: String) -> Card {
        Card::new(title, Content::Empty("Nothing to show.")).warn_of_missing([why])
    }

    pub fn note(self, note: impl Into<String>) -> Card {
        Card { note: note.into(), ..self }
    }

    pub fn cli_command(self, command: impl Into<String>) -> Card {
        Card { command: command.into(), ..self }
    }

    pub fn column_links(self, column_links: Vec<Option<String>>) -> Card {
        Card { column_links, ..self }
    }

    pub fn links(self, links: Vec<Link>) -> Card {
        Card { links, ..self }
    }

    fn column_link(&self, column: &usize) -> Option<&String> {
        self.column_links.get(*column)?.as_ref()
    }

    pub fn half_width(self) -> Card {
        Card { is_half: true, ..self }
    }

    pub fn warn_of_missing(mut self, missing: impl IntoIterator<Item = String>) -> Card {
        self.missing.extend(missing);
        self
    }

    fn id(&self) -> String {
        self.title.to_lowercase().replace(|it: char| !it.is_ascii_alphanumeric(), "-")
    }
}

impl Table {
    /// Returns each column's title with the CSS class of the column's cells, so that the title is
    /// aligned like the cells.
    fn heads(&self) -> impl Iterator<Item = (&String, &'static str)> {
        let kind = |at: usize| self.rows.first().map_or("", |row| row[at].kind);
        self.columns.iter().enumerate().map(move |(at, title)| (title, kind(at)))
    }
}

impl Cell {
    /// Creates a cell with the CSS class `kind`.
    pub fn with_class(kind: &'static str, text: impl Into<String>) -> Cell {
        Cell { text: text.into(), kind, ..Cell::default() }
    }

    pub fn text(text: impl Into<String>) -> Cell {
        Cell::with_class("text", text)
    }

    /// Creates a cell in a monospace font.
    pub fn code(text: impl Into<String>) -> Cell {
        Cell::with_class("code", text)
    }

    pub fn number(text: impl ToString) -> Cell {
        Cell::with_class("number", text.to_string())
    }

    pub fn count(count: impl Into<u64>) -> Cell {
        Cell::number(show::count(count))
    }

    /// Creates a cell that shows a count, highlighted unless the count is zero.
    pub fn alarm(count: impl Into<u64> + Copy, tone: Tone) -> Cell {
        Cell::count(count).tone(tone.if_any(count))
    }

    pub fn badge(text: impl Into<String>, tone: Tone) -> Cell {
        Cell::with_class("badge", text).tone(tone)
    }

    /// Creates a cell that shows a user-chosen name and links to the page for that name.
    pub fn name(name: &[u8], page: fn(Vec<u8>) -> Page) -> Cell {
        Cell::with_class("name", show::name(name)).href(page(name.to_vec()).href())
    }

    /// Creates a cell with several links.
    pub fn list(items: Vec<Cell>) -> Cell {
        Cell { items, ..Cell::with_class("name", "") }
    }

    pub fn action(action: Option<Action>) -> Cell {
        Cell::with_class("action", "").with_action(action)
    }

    pub fn with_action(self, action: Option<Action>) -> Cell {
        Cell { action, ..self }
    }

    pub fn tone(self, tone: Tone) -> Cell {
        Cell { tone, ..self }
    }

    pub fn note(self, note: impl Into<String>) -> Cell {
        Cell { note: note.into(), ..self }
    }

    pub fn href(self, href: String) -> Cell {
        Cell { href: Some(href), ..self }
    }

    pub fn meter(self, part: f64, whole: f64) -> Cell {
        Cell { meter: Some(((100.0 * part / whole).ceil() as u32).min(100)), ..self }
    }
}
