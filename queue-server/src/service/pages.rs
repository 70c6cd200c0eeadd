//! Reads all pages of a list of the state machine. A list that shrinks between two pages ends with
//! the first empty one.

/// All items. `next`: returns the length of the list, and the page that begins at an offset.
pub(crate) fn read_all_pages<T>(next: impl Fn(usize) -> (usize, Vec<T>)) -> Vec<T> {
    let mut found = Vec::new();
    loop {
        let (total, mut page) = next(found.len());
        let is_last = page.is_empty() || found.len() + page.len() >= total;
        found.append(&mut page);
        if is_last {
            return found;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::read_all_pages;

    #[test]
    fn all_pages_are_read_and_an_empty_page_ends_the_list() {
        let list: Vec<usize> = (0..10).collect();
        for page in [1, 3, 10, 50] {
            let next = |offset: usize| {
                (list.len(), list.iter().copied().skip(offset).take(page).collect())
            };
            assert_eq!(read_all_pages(next), list, "pages of {page}");
        }
        assert!(
            read_all_pages(|_| (7, Vec::<u8>::new())).is_empty(),
            "a page that is empty is the last"
        );
    }
}
