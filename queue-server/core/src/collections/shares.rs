//! Divides a budget among parties that are served one after another. What one of them does not use
//! goes to the later ones.

/// The part of `budget` for the first of `parties`. It is at least 1, unless nothing is left.
pub(crate) fn share_of(budget: usize, parties: usize) -> usize {
    budget.div_ceil(parties.max(1))
}

/// Each party, with the number of those that are not served yet, including itself.
pub(crate) fn with_number_left<T>(parties: Vec<T>) -> impl Iterator<Item = (T, usize)> {
    let numbers = (1..=parties.len()).rev();
    parties.into_iter().zip(numbers)
}
