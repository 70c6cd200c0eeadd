//! Reads all pages of a list of the state machine. Reading also ends at an empty page, in case the
//! list has shrunk meanwhile.

/// Returns all items. `read_page` takes an offset, and returns the length of the whole list and the
/// page that begins at that offset.
pub(crate) fn read_all_pages<T>(read_page: impl Fn(usize) -> (usize, Vec<T>)) -> Vec<T> {
    let mut items = Vec::new();
    loop {
        let (total, mut page) = read_page(items.len());
        let is_last = page.is_empty() || items.len() + page.len() >= total;
        items.append(&mut page);
        if is_last {
            return items;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::read_all_pages;

    #[test]
    fn all_pages_are_read_and_an_empty_page_ends_the_list() {
        let list: Vec<usize> = (0..10).collect();
        for page_size in [1, 3, 10, 50] {
            let read_page = |offset: usize| {
                (list.len(), list.iter().copied().skip(offset).take(page_size).collect())
            };
            assert_eq!(read_all_pages(read_page), list, "pages of {page_size}");
        }
        assert!(
            read_all_pages(|_| (7, Vec::<u8>::new())).is_empty(),
            "a page that is empty is the last"
        );
    }
}
