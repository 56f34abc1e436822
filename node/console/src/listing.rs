//! A table that sorts and pages. The node sorts all rows before it cuts out a page, and the order is part of the
//! address, so it survives a renewal and can be shared.

use maud::{Html, html};
use node_services::monitor::Lag;

use super::request::Request;
use super::widgets::{is_empty, paged};

/// What a cell is sorted by.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    Number(i128),
    Text(String),
    /// Last in either direction.
    Unknown,
}

impl Key {
    pub fn text(text: &str) -> Self {
        Self::Text(text.to_lowercase())
    }

    pub fn number(number: impl TryInto<i128>) -> Self {
        number.try_into().map_or(Self::Unknown, Self::Number)
    }

    pub fn known(number: Option<impl TryInto<i128>>) -> Self {
        number.map_or(Self::Unknown, Self::number)
    }

    /// In records and in time.
    pub fn lag(lag: Lag) -> [Self; 2] {
        [lag.records, lag.ms]
            .map(|figure| if lag.partial && figure == 0 { Self::Unknown } else { Self::number(figure) })
    }

    pub fn rate(per_second: Option<f64>) -> Self {
        Self::known(per_second.map(|rate| (rate * 1_000.0) as i64))
    }
}

pub struct Listing<'a, const COLUMNS: usize> {
    request: &'a Request,
    /// The parameter that holds the page's number.
    name: &'a str,
    /// The parameter that holds the head to sort by, after `-` for a descending order.
    order: String,
    heads: [&'a str; COLUMNS],
    pager: Html,
}

impl<'a, const COLUMNS: usize> Listing<'a, COLUMNS> {
    /// A head that begins with `#` stands above numbers. One that is empty or begins with `=` does not sort.
    pub fn new(request: &'a Request, name: &'a str, heads: [&'a str; COLUMNS]) -> Self {
        let order = if name == "page" { "sort".to_owned() } else { format!("{name}-sort") };
        Self { request, name, order, heads, pager: html! {} }
    }

    /// The label of the chosen column; empty if the rows keep their order.
    pub fn sorted_by(&self) -> &'a str {
        self.request.text(&self.order).trim_start_matches('-')
    }

    fn is_descending(&self) -> bool {
        self.request.text(&self.order).starts_with('-')
    }

    fn column(&self) -> Option<usize> {
        self.heads.iter().position(|head| sorts(head) && label(head) == self.sorted_by())
    }

    /// The rows of the chosen page. `keys` gives a row's key for each column.
    pub fn page<T>(&mut self, rows: impl IntoIterator<Item = T>, keys: impl Fn(&T) -> [Key; COLUMNS]) -> Vec<T> {
        let mut rows: Vec<T> = rows.into_iter().collect();
        if let Some(column) = self.column() {
            let key = |row: &T| keys(row).into_iter().nth(column).unwrap_or(Key::Unknown);
            let keyed = rows.into_iter().map(|row| (key(&row), row));
            let (mut known, unknown): (Vec<_>, Vec<_>) = keyed.partition(|(key, _)| *key != Key::Unknown);

            let is_descending = self.is_descending();
            known.sort_by(|one, other| if is_descending { other.0.cmp(&one.0) } else { one.0.cmp(&other.0) });
            rows = known.into_iter().chain(unknown).map(|(_, row)| row).collect();
        }

        let (shown, pager) = paged(self.request, self.name, rows.len());
        self.pager = pager;
        rows.drain(shown).collect()
    }

    /// Without rows, the text `empty` is shown.
    pub fn table(&self, empty: &str, rows: Html) -> Html {
        if is_empty(&rows) {
            return html! { p.empty { (empty) } };
        }
        html! {
            div.table id=(self.order) { table {
                thead { tr { @for column in 0..COLUMNS { (self.head(column)) } } }
                tbody { (rows) }
            } }
            (self.pager)
        }
    }

    /// The first click puts the largest numbers first, and texts in the order of the alphabet.
    fn head(&self, column: usize) -> Html {
        let head = self.heads[column];
        let is_number = head.contains('#');
        let is_chosen = self.column() == Some(column);
        let direction = if self.is_descending() { "descending" } else { "ascending" };

        let descends_next = if is_chosen { !self.is_descending() } else { is_number };
        let next = format!("{}{}", if descends_next { "-" } else { "" }, label(head));
        let address = self.request.with(&[(&self.order, &next), (self.name, "")]);
        html! {
            th.number[is_number] aria-sort=[is_chosen.then_some(direction)] {
                @if sorts(head) { a href={ (address) "#" (self.order) } { (label(head)) } } @else { (label(head)) }
            }
        }
    }
}

fn label(head: &str) -> &str {
    head.trim_start_matches(['=', '#'])
}

fn sorts(head: &str) -> bool {
    !head.is_empty() && !head.starts_with('=')
}
