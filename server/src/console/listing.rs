//! The state of a list in its page's URL: what is searched for, the order, and the page number.

use super::limits::ROWS_MAX;
use super::routes::Page;
use super::sheet::{Card, Cell, Link, Search};
use super::show;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Listing {
    /// A part of the names, or `^` and their prefix.
    pub search: Vec<u8>,
    /// The title of the column by which the list is sorted. Any other text selects the list's own
    /// order.
    pub sort: String,
    /// The number of pages before this one.
    pub page_index: usize,
}

impl Listing {
    pub fn of_prefix(prefix: &[u8]) -> Listing {
        let search = if prefix.is_empty() { Vec::new() } else { [b"^", prefix].concat() };
        Listing { search, ..Listing::default() }
    }

    /// Reads the parameters of a URL, which `given` looks up.
    pub fn read(given: impl Fn(&str) -> Option<Vec<u8>>) -> Option<Listing> {
        let search = Some(given("q")?).filter(|it| !it.is_empty());
        let number = String::from_utf8(given("page")?).ok().and_then(|it| it.parse::<usize>().ok());
        Some(Listing {
            search: search.unwrap_or(Listing::of_prefix(&given("prefix")?).search),
            sort: String::from_utf8_lossy(&given("sort")?).into_owned(),
            page_index: number.unwrap_or(1).saturating_sub(1),
        })
    }

    /// The parameters of its URL. Those with an empty value are left out.
    pub fn parameters(&self) -> Vec<(&'static str, Vec<u8>)> {
        let number =
            if self.page_index > 0 { (self.page_index + 1).to_string() } else { String::new() };
        vec![
            ("q", self.search.clone()),
            ("sort", self.sort.clone().into()),
            ("page", number.into()),
        ]
    }

    /// The prefix that the shards can filter by.
    pub fn prefix(&self) -> &[u8] {
        self.search.strip_prefix(b"^").unwrap_or_default()
    }

    /// True if the search finds this name. Only a prefix must match in case.
    pub fn finds(&self, name: &[u8]) -> bool {
        match &self.search[..] {
            [] => true,
            [b'^', prefix @ ..] => name.starts_with(prefix),
            part => name.windows(part.len()).any(|it| it.eq_ignore_ascii_case(part)),
        }
    }

    pub fn search_field(&self, label: &'static str) -> Option<Search> {
        let text = String::from_utf8_lossy(&self.search).into_owned();
        Some(Search { label, parameter: "q", text, sort: self.sort.clone() })
    }

    /// Returns the rows of this page. A page beyond the end is the last one.
    pub fn rows<'a, T>(&self, all: &'a [T]) -> &'a [T] {
        all.chunks(ROWS_MAX).nth(self.pages_before(all.len())).unwrap_or_default()
    }

    /// Returns the number of pages before this one, in a list of `total_rows` rows. A page beyond
    /// the end counts as the last one.
    fn pages_before(&self, total_rows: usize) -> usize {
        self.page_index.min(total_rows.saturating_sub(1) / ROWS_MAX)
    }

    /// Creates the table of this page's `rows`, out of `total_rows`. The titles of the `sortable`
    /// columns are links.
    pub fn table(&self, list: &List<'_>, rows: Vec<Vec<Cell>>, total_rows: usize) -> Card {
        let pages_before = self.pages_before(total_rows);
        let rows_before = pages_before * ROWS_MAX;
        let last_row = rows_before + rows.len();

        // The note gives the order and, if there are several pages, this page's range of rows.
        let range =
            format!("{} to {last_row} of {}.", rows_before + 1, show::count(total_rows as u64));
        let is_sorted_by_column = list.sortable.contains(&self.sort.as_str());
        let order = if is_sorted_by_column {
            format!("Sorted by {}.", self.sort.to_lowercase())
        } else {
            String::from(list.default_order_note)
        };
        let note = if total_rows > ROWS_MAX { format!("{range} {order}") } else { order };

        // A sortable column links to the first page of the same search, sorted by that column.
        let sort_link = |column: &&str| {
            let sorted =
                Listing { search: self.search.clone(), sort: String::from(*column), page_index: 0 };
            list.sortable.contains(column).then(|| (list.to_page)(sorted).href())
        };

        let page_link = |text, page_index| {
            Link::new(text, (list.to_page)(Listing { page_index, ..self.clone() }))
        };
        let previous = (pages_before > 0).then(|| page_link("Previous", pages_before - 1));
        let next = (last_row < total_rows).then(|| page_link("Next", pages_before + 1));

        Card::whole_table(list.title, list.columns, rows)
            .column_links(list.columns.iter().map(sort_link).collect())
            .links(previous.into_iter().chain(next).collect())
            .note(note)
    }
}

/// What is the same on each page of a list.
pub struct List<'a> {
    pub title: &'static str,
    pub columns: &'a [&'a str],
    pub sortable: &'a [&'a str],
    /// A sentence about the list's own order.
    pub default_order_note: &'static str,
    pub to_page: fn(Listing) -> Page,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_finds_a_part_of_a_name_or_its_prefix() {
        let finds = |search: &str| {
            Listing { search: search.into(), ..Listing::default() }.finds(b"shop/Orders")
        };
        assert_eq!(
            ["", "order", "^shop/", "^Orders", "mail"].map(finds),
            [true, true, true, false, false]
        );
    }

    #[test]
    fn a_page_beyond_the_end_is_the_last() {
        let all: Vec<usize> = (0..250).collect();
        let first_of = |page_index| Listing { page_index, ..Listing::default() }.rows(&all)[0];
        assert_eq!([0, 1, 2, usize::MAX].map(first_of), [0, 100, 200, 200]);
    }
}
