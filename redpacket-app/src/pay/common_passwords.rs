//! Payment passwords that are easy to guess.
//!
//! Sources of the list: Data Genetics, "PIN analysis" (2012), the most frequent six-digit numbers;
//! and Chinese numbers that sound like words, such as 520 ("I love you").

/// Frequent passwords that no rule below covers.
const FREQUENT: [[u8; 6]; 24] = [
    *b"123654", *b"321456", *b"456321", *b"789456", *b"456789", *b"147258", *b"258369", *b"147369",
    *b"159753", *b"159357", *b"357159", *b"741852", *b"852963", *b"963852", *b"292513", *b"142536",
    *b"102030", *b"112358", *b"520131", *b"521131", *b"131452", *b"584520", *b"201314", *b"100200",
];

/// Whether a password is easy to guess. It must consist of six ASCII digits.
///
/// It is easy if it has at most two different digits, is a repetition, a sequence or a date, or is
/// in [`FREQUENT`].
pub(super) fn is_common(password: [u8; 6]) -> bool {
    let digits = password.map(|digit| digit - b'0');
    let [a, b, c, d, e, f] = digits;

    let mut distinct = digits.to_vec();
    distinct.sort_unstable();
    distinct.dedup();

    // The patterns 123123, 123321 and 112233.
    let is_repeated = [a, b, c] == [d, e, f] || [a, b, c] == [f, e, d] || [a, c, e] == [b, d, f];

    distinct.len() <= 2
        || is_sequence(digits, 1)
        || is_sequence(digits, 9)
        || is_repeated
        || is_date([a * 10 + b, c * 10 + d, e * 10 + f])
        || FREQUENT.contains(&password)
}

/// Whether each digit is the previous one plus `step`. A step of 9 counts down, because the digits
/// wrap around.
fn is_sequence(digits: [u8; 6], step: u8) -> bool {
    digits.windows(2).all(|pair| (pair[0] + step) % 10 == pair[1])
}

/// Whether three pairs of digits are a date in the form YYMMDD, DDMMYY, MMDDYY or YYYYMM.
fn is_date([first, second, third]: [u8; 3]) -> bool {
    is_month_and_day(second, third)
        || is_month_and_day(second, first)
        || is_month_and_day(first, second)
        || (matches!(first, 19 | 20) && is_month_and_day(third, 1))
}

fn is_month_and_day(month: u8, day: u8) -> bool {
    (1..=12).contains(&month) && (1..=31).contains(&day)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_passwords_are_found_and_most_others_are_allowed() {
        for common in [
            "000000", "101010", "112111", "123456", "987654", "890123", "123123", "112233",
            "123321", "900131", "310190", "013190", "199012", "147258", "520131",
        ] {
            assert!(is_common(common.as_bytes().try_into().expect("six digits")), "{common}");
        }
        let passwords = (0..1_000_000_u32).map(|number| format!("{number:06}"));
        let is_allowed =
            |password: &String| !is_common(password.as_bytes().try_into().expect("six digits"));
        assert!((850_000..950_000).contains(&passwords.filter(is_allowed).count()));
    }
}
