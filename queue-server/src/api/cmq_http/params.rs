//! The parameters of a request by name. Parameters that no action reads are ignored: SDKs send more
//! than the server needs.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::form::Parameter;
use crate::api::cmq::{CmqResult, MAX_BATCH, MAX_OFFSET, PAGE, PAGE_DEFAULT, codes};

/// The parameters `searchWord`, `offset` and `limit` of an action that returns a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PageParameters {
    pub(super) search: String,
    pub(super) offset: usize,
    pub(super) limit: usize,
}

/// The parameters of a request.
pub(super) struct Params<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Params<'a> {
    pub(super) fn new(pairs: &'a [Parameter]) -> Self {
        Self(pairs.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect())
    }

    /// The parameter's value, even if it is empty.
    pub(super) fn raw(&self, name: &str) -> Option<&'a str> {
        self.0.get(name).copied()
    }

    /// The parameter's value. An empty value counts as missing.
    pub(super) fn text(&self, name: &str) -> Option<&'a str> {
        self.raw(name).filter(|value| !value.is_empty())
    }

    /// As [`Self::text`], but a missing value is an error.
    pub(super) fn required(&self, name: &str) -> CmqResult<&'a str> {
        self.text(name).ok_or_else(|| codes::MISSING_PARAMETER.about(name))
    }

    /// Fails if the request has the parameter `name`, which would have no effect. `reason`
    /// continues a sentence that begins with that name.
    pub(super) fn refuse(&self, name: &str, reason: &str) -> CmqResult<()> {
        // A client that writes all its fields sends 0 for those that are not set.
        if self.text(name).is_some_and(|text| text != "0") {
            return Err(codes::REQUEST.because(&format!("{name} {reason}")));
        }
        Ok(())
    }

    /// An integer within `range`. Errors: not a number; out of range.
    pub(super) fn number(&self, name: &str, range: &RangeInclusive<u64>) -> CmqResult<Option<u64>> {
        let Some(number) = self.signed(name)? else { return Ok(None) };
        match u64::try_from(number) {
            Ok(number) if range.contains(&number) => Ok(Some(number)),
            _ => Err(codes::OUT_OF_RANGE.about(name)),
        }
    }

    /// As [`Self::number`]; a value above `u32::MAX` is out of range.
    pub(super) fn number_u32(
        &self,
        name: &str,
        range: &RangeInclusive<u64>,
    ) -> CmqResult<Option<u32>> {
        let Some(number) = self.number(name, range)? else { return Ok(None) };
        u32::try_from(number).map(Some).map_err(|_| codes::OUT_OF_RANGE.about(name))
    }

    /// An integer, saturated to the range of `i64`. Errors: not a number.
    pub(super) fn signed(&self, name: &str) -> CmqResult<Option<i64>> {
        let Some(text) = self.text(name) else { return Ok(None) };
        let text = text.trim();
        let digits = text.strip_prefix('-').unwrap_or(text);
        if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(codes::WRONG_TYPE.about(name));
        }

        let saturated = if text.starts_with('-') { i64::MIN } else { i64::MAX };
        Ok(Some(text.parse().unwrap_or(saturated)))
    }

    /// A boolean, written as `1`, `0`, `true` or `false`.
    pub(super) fn flag(&self, name: &str) -> CmqResult<Option<bool>> {
        match self.text(name).map(str::to_ascii_lowercase).as_deref() {
            None => Ok(None),
            Some("1" | "true") => Ok(Some(true)),
            Some("0" | "false") => Ok(Some(false)),
            Some(_) => Err(codes::WRONG_TYPE.about(name)),
        }
    }

    /// The values of a list parameter, which is sent as `name.0`, `name.1` and so on. The index N
    /// may begin at 0 or 1. Errors: N is not a number, the list is too long, or it has gaps.
    pub(super) fn list(&self, name: &str) -> CmqResult<Vec<&'a str>> {
        let mut elements = BTreeMap::new();
        let prefix = format!("{name}.");
        for (key, value) in
            self.0.range(prefix.as_str()..).take_while(|(key, _)| key.starts_with(&prefix))
        {
            let index = parse_index(key.get(prefix.len()..).unwrap_or_default());
            elements.insert(index.ok_or_else(|| codes::KEY_FORMAT.about(key))?, *value);
        }
        if elements.len() > MAX_BATCH {
            return Err(codes::BATCH_SIZE.about(name));
        }

        let first = elements.keys().next().copied().unwrap_or(0);
        let is_consecutive = first <= 1
            && (first..).zip(elements.keys()).all(|(expected, index)| expected == *index);
        if !is_consecutive {
            return Err(codes::NOT_CONSECUTIVE.about(name));
        }
        Ok(elements.into_values().collect())
    }

    /// As [`Self::list`], but an empty list is an error.
    pub(super) fn required_list(&self, name: &str) -> CmqResult<Vec<&'a str>> {
        let list = self.list(name)?;
        if list.is_empty() {
            return Err(codes::MISSING_PARAMETER.about(name));
        }
        Ok(list)
    }

    pub(super) fn page(&self) -> CmqResult<PageParameters> {
        let offset = self.number_u32("offset", &(0..=MAX_OFFSET))?.unwrap_or(0) as usize;
        let limit = self.number_u32("limit", &PAGE)?.unwrap_or(PAGE_DEFAULT) as usize;
        let search = self.text("searchWord").unwrap_or_default().to_owned();
        Ok(PageParameters { search, offset, limit })
    }
}

/// Parses the index of a list element. A sign or a leading zero is refused, so that two names
/// cannot mean the same element.
fn parse_index(text: &str) -> Option<u32> {
    if text != "0" && text.starts_with(['0', '+']) {
        return None;
    }
    text.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::cmq::CmqError;

    fn with_params<T>(query: &str, inspect: impl Fn(&Params<'_>) -> T) -> T {
        let pairs =
            super::super::form::parse(query.as_bytes(), b"").expect("the sample is well formed");
        inspect(&Params::new(&pairs))
    }

    #[test]
    fn a_list_begins_at_0_or_1_and_has_no_gaps() {
        let seventeen = (1..=17).map(|number| format!("m.{number}=x&")).collect::<String>();
        let eleven = (1..=11).map(|number| format!("m.{number}={number}&")).collect::<String>();
        let in_order: Vec<String> = (1..=11).map(|number| number.to_string()).collect();
        let table: [(&str, Result<Vec<&str>, CmqError>); 12] = [
            ("", Ok(vec![])),
            ("m.0=a&m.1=b", Ok(vec!["a", "b"])),
            ("m.2=b&m.1=a&mm.1=c&m=d", Ok(vec!["a", "b"])),
            (&eleven, Ok(in_order.iter().map(String::as_str).collect())),
            ("m.1=", Ok(vec![""])),
            ("m.1=a&m.3=c", Err(codes::NOT_CONSECUTIVE.about("m"))),
            ("m.2=a", Err(codes::NOT_CONSECUTIVE.about("m"))),
            ("m.x=a", Err(codes::KEY_FORMAT.about("m.x"))),
            ("m.=a", Err(codes::KEY_FORMAT.about("m."))),
            ("m.01=a", Err(codes::KEY_FORMAT.about("m.01"))),
            ("m.-1=a", Err(codes::KEY_FORMAT.about("m.-1"))),
            (&seventeen, Err(codes::BATCH_SIZE.about("m"))),
        ];
        for (query, expected) in table {
            let found = with_params(query, |params| params.list("m").map(|list| list.join(",")));
            assert_eq!(found, expected.map(|list| list.join(",")), "{query}");
        }
    }

    #[test]
    fn a_number_must_be_an_integer_within_its_range() {
        let table = [
            ("", Ok(None)),
            ("n=", Ok(None)),
            ("n=5", Ok(Some(5))),
            ("n=+5", Ok(Some(5))),
            ("n=11", Err(codes::OUT_OF_RANGE.about("n"))),
            ("n=-1", Err(codes::OUT_OF_RANGE.about("n"))),
            ("n=99999999999999999999", Err(codes::OUT_OF_RANGE.about("n"))),
            ("n=1.5", Err(codes::WRONG_TYPE.about("n"))),
            ("n=x", Err(codes::WRONG_TYPE.about("n"))),
            ("n=-", Err(codes::WRONG_TYPE.about("n"))),
        ];
        for (query, expected) in table {
            assert_eq!(
                with_params(query, |params| params.number("n", &(0..=10))),
                expected,
                "{query}"
            );
        }
    }
}
