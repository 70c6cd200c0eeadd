//! The JSON that filters look at: policies, message bodies and arrays in attributes.
//!
//! Numbers are exact decimals, and objects keep repeated keys, which is why this parser is our
//! own. Source: RFC 8259; the form of a number is checked less strictly.

use core::cmp::Ordering;

use crate::limits::MAX_JSON_DEPTH;

/// A JSON value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Json {
    Null,
    Bool(bool),
    Number(Decimal),
    Text(String),
    Array(Vec<Self>),
    Object(Vec<(String, Self)>),
}

/// The number `0.digits × 10^exponent`. Equal numbers have equal fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Decimal {
    is_negative: bool,
    exponent: i64,
    /// Without leading and trailing zeros, so zero has none.
    digits: String,
}

impl Decimal {
    /// Parses a number such as `-1.5e3`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let unsigned = mantissa.strip_prefix(['-', '+']).unwrap_or(mantissa);
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let all_digits = [whole, fraction].concat();
        if all_digits.is_empty() || !all_digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }

        let significant = all_digits.trim_start_matches('0');
        let exponent = i64::from(exponent.parse::<i32>().ok()?)
            .checked_add(significant.len().try_into().ok()?)?
            .checked_sub(fraction.len().try_into().ok()?)?;

        let digits = significant.trim_end_matches('0');
        if digits.is_empty() {
            return Some(Self::default());
        }
        Some(Self { is_negative: text.starts_with('-'), exponent, digits: digits.into() })
    }

    /// A key that sorts as the absolute value does. Zero has no digits, and comes first.
    fn magnitude(&self) -> (bool, i64, &str) {
        (!self.digits.is_empty(), self.exponent, &self.digits)
    }
}

impl Ord for Decimal {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self.is_negative, other.is_negative) {
            (false, false) => self.magnitude().cmp(&other.magnitude()),
            (true, true) => other.magnitude().cmp(&self.magnitude()),
            (own, others) => others.cmp(&own),
        }
    }
}

impl PartialOrd for Decimal {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Json {
    /// Returns `None` if the bytes are not JSON, or are nested too deeply.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut parser = Parser { rest: str::from_utf8(bytes).ok()? };
        let value = parser.value(MAX_JSON_DEPTH)?;

        parser.skip_white_space();
        if parser.rest.is_empty() { Some(value) } else { None }
    }

    /// The bytes of a text or the digits of a number, which a comparison may have to read.
    pub(crate) const fn scalar_bytes(&self) -> usize {
        match self {
            Self::Text(text) | Self::Number(Decimal { digits: text, .. }) => text.len(),
            _ => 0,
        }
    }
}

struct Parser<'a> {
    rest: &'a str,
}

impl Parser<'_> {
    fn skip_white_space(&mut self) {
        self.rest = self.rest.trim_start_matches([' ', '\t', '\n', '\r']);
    }

    /// Skips white space, and then `token` if it follows. Returns whether it did.
    fn take(&mut self, token: &str) -> bool {
        self.skip_white_space();
        let Some(rest) = self.rest.strip_prefix(token) else { return false };
        self.rest = rest;
        true
    }

    /// As [`Self::take`], for a token that must follow.
    fn require(&mut self, token: &str) -> Option<()> {
        if self.take(token) { Some(()) } else { None }
    }

    fn take_while(&mut self, accepts: impl Fn(u8) -> bool) -> &str {
        let end = self.rest.bytes().position(|byte| !accepts(byte)).unwrap_or(self.rest.len());
        let (taken, rest) = self.rest.split_at(end);
        self.rest = rest;
        taken
    }

    /// Reads a value that is nested at most `depth` levels deep.
    fn value(&mut self, depth: u32) -> Option<Json> {
        let inner = depth.checked_sub(1)?;

        let value = if self.take("\"") {
            Json::Text(self.text()?)
        } else if self.take("{") {
            Json::Object(self.list("}", |parser| parser.member(inner))?)
        } else if self.take("[") {
            Json::Array(self.list("]", |parser| parser.value(inner))?)
        } else if self.take("true") {
            Json::Bool(true)
        } else if self.take("false") {
            Json::Bool(false)
        } else if self.take("null") {
            Json::Null
        } else {
            let number = self.take_while(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
            Json::Number(Decimal::parse(number)?)
        };
        Some(value)
    }

    /// Reads a key of an object, and its value.
    fn member(&mut self, depth: u32) -> Option<(String, Json)> {
        self.require("\"")?;
        let key = self.text()?;
        self.require(":")?;
        Some((key, self.value(depth)?))
    }

    /// Reads items that are separated by commas, up to the token `end`.
    fn list<T>(&mut self, end: &str, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = Vec::new();
        while !self.take(end) {
            if !items.is_empty() {
                self.require(",")?;
            }
            items.push(item(self)?);
        }
        Some(items)
    }

    /// Reads a string after its opening quote.
    fn text(&mut self) -> Option<String> {
        let mut text = String::new();
        loop {
            text.push_str(self.take_while(|byte| byte >= b' ' && !b"\"\\".contains(&byte)));
            if let Some(rest) = self.rest.strip_prefix('"') {
                self.rest = rest;
                return Some(text);
            }

            // Consecutive escapes are decoded together, because two of them may form a surrogate
            // pair.
            let mut units = Vec::new();
            while let Some(escaped) = self.rest.strip_prefix('\\') {
                let (unit, rest) = split_escape(escaped)?;
                units.push(unit);
                self.rest = rest;
            }
            if units.is_empty() {
                // A control character, or the end of the input.
                return None;
            }
            text.push_str(&String::from_utf16_lossy(&units));
        }
    }
}

/// The UTF-16 unit that follows a backslash, and the text after it.
fn split_escape(text: &str) -> Option<(u16, &str)> {
    let (kind, rest) = text.split_at_checked(1)?;
    let unit = match kind {
        "u" => {
            // `from_str_radix` would accept a sign.
            if rest.starts_with('+') {
                return None;
            }
            let (digits, rest) = rest.split_at_checked(4)?;
            return Some((u16::from_str_radix(digits, 16).ok()?, rest));
        }
        "\"" => b'"',
        "\\" => b'\\',
        "/" => b'/',
        "b" => 0x08,
        "f" => 0x0c,
        "n" => b'\n',
        "r" => b'\r',
        "t" => b'\t',
        _ => return None,
    };
    Some((unit.into(), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_compared_exactly() {
        let ascending: [&[&str]; 9] = [
            &["-1e3", "-1000.0"],
            &["-2"],
            &["-0.01"],
            &["0", "-0", "0.000", "0e9"],
            &["1e-400"],
            &["0.1", ".1", "1E-1"],
            &["0.10000000000000000001"],
            &["7", "7.0", "+7", "007", "70e-1"],
            &["10"],
        ];
        let numbers = ascending.iter().enumerate().flat_map(|(rank, texts)| {
            texts.iter().map(move |text| (rank, Decimal::parse(text).expect("a number")))
        });
        for (rank, number) in numbers.clone() {
            for (other_rank, other) in numbers.clone() {
                assert_eq!(number.cmp(&other), rank.cmp(&other_rank), "{number:?} {other:?}");
                assert_eq!(number == other, rank == other_rank, "{number:?} {other:?}");
            }
        }
        for text in ["", "-", ".", "1e", "1.2.3", "--1", "NaN", "1e99999999999"] {
            assert_eq!(Decimal::parse(text), None, "{text}");
        }
    }

    #[test]
    fn only_json_is_parsed() {
        let text = |text: &str| Json::Text(text.to_owned());
        let list = Json::Array(vec![Json::Null, Json::Bool(true), Json::Array(Vec::new())]);
        for (json, expected) in [
            (r#" "a\n\u00e9\ud83d\ude00é\/" "#, text("a\né😀é/")),
            (r#""\ud83d""#, text("\u{fffd}")),
            ("{\"a\" :\n[null, true,[ ]]}", Json::Object(vec![("a".to_owned(), list)])),
        ] {
            assert_eq!(Json::parse(json.as_bytes()), Some(expected), "{json}");
        }
        let deep = "[".repeat(1_000_000);
        for json in [
            "",
            "[1,]",
            "[,1]",
            "[1 2]",
            "{\"a\"}",
            "{a:1}",
            "{} x",
            "\"a",
            "\"\n\"",
            "\"\\x\"",
            "\"\\u12\"",
            "\"\\é\"",
            "tru",
            &deep,
        ] {
            assert_eq!(Json::parse(json.as_bytes()), None, "{json:.20}");
        }
    }
}
