//! Filters: which subscriptions a published message matches.
//!
//! ```text
//!  tags, binding keys (`keys`) ──┐                         ┌─ tags, routing key
//!  a filter policy (`policy`) ───┴─> Filter: conditions on ┴─ attributes, the body (`json`)
//! ```
//!
//! A condition is met if one of its rules accepts one of the values of its field.

pub(crate) mod json;
pub(crate) mod keys;
pub(crate) mod policy;
pub(crate) mod policy_error;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use core::cell::{Cell, OnceCell};
use core::net::IpAddr;
use core::ops::{Bound, RangeBounds as _};

use bytes::Bytes;
use tercet_machine::Count as _;

use self::json::{Decimal, Json};
use crate::limits::{FILTER_BYTES_PER_STEP, LOWER_CASE_COMPARISONS};
use crate::model::message_attributes::{MessageAttribute, split_stored};

/// The messages that a subscription wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Filter {
    All(Vec<Self>),
    Any(Vec<Self>),
    Condition(Field, Vec<Rule>),
}

/// What a condition looks at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    Tags,
    RoutingKey,
    Attribute(String),
    /// The keys that lead to a value of a JSON body, joined by dots.
    Body(String),
}

/// The values that a condition accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    Equals(Json),
    /// Several `Equals` of texts and numbers, and the bytes of the longest text.
    OneOf(BTreeSet<String>, BTreeSet<Decimal>, usize),
    /// A text that consists of these parts, with anything between them.
    Wildcard(Vec<String>),
    /// One of these rules, for a text in lower case.
    IgnoreCase(Vec<Self>),
    AnythingBut(Vec<Self>),
    Range(Bound<Decimal>, Bound<Decimal>),
    /// A network, and the number of bits that its addresses may differ in.
    Cidr(IpAddr, u32),
    Exists(bool),
    BindingKey(String),
}

/// The steps that the filters of one publish may still take. It is `None` once they have taken too
/// many.
pub(crate) struct FilterBudget(Cell<Option<usize>>);

impl FilterBudget {
    pub(crate) const fn new(steps: usize) -> Self {
        Self(Cell::new(Some(steps)))
    }

    /// Counts a step that reads `bytes`. Returns false if that exceeds the budget.
    fn spend(&self, bytes: usize) -> bool {
        let steps = (bytes / FILTER_BYTES_PER_STEP).plus(1);
        self.0.set(self.0.get().and_then(|left| left.checked_sub(steps)));
        !self.is_exceeded()
    }

    /// If so, the results of the filters are not valid.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.0.get().is_none()
    }
}

/// A message as filters see it. Each part is parsed once, when it is first needed.
pub(crate) struct FilterInput<'a> {
    tags: &'a [String],
    routing_key: &'a str,
    stored: &'a Bytes,
    attribute_bytes: u32,
    /// The budget for parsing, whose result all filters share.
    budget: &'a FilterBudget,
    attributes: OnceCell<Option<Json>>,
    body: OnceCell<Option<Json>>,
}

impl<'a> FilterInput<'a> {
    /// `stored` is the body, followed by `attribute_bytes` of attributes.
    pub(crate) fn new(
        tags: &'a [String],
        routing_key: &'a str,
        stored: &'a Bytes,
        attribute_bytes: u32,
        budget: &'a FilterBudget,
    ) -> Self {
        Self {
            tags,
            routing_key,
            stored,
            attribute_bytes,
            budget,
            attributes: OnceCell::new(),
            body: OnceCell::new(),
        }
    }

    fn attributes(&self) -> Option<&Json> {
        self.attributes.get_or_init(|| self.parse_attributes()).as_ref()
    }

    fn body(&self) -> Option<&Json> {
        self.body.get_or_init(|| self.parse_body()).as_ref()
    }

    fn parse_attributes(&self) -> Option<Json> {
        if !self.budget.spend(self.attribute_bytes as usize) {
            return None;
        }

        let (_, attributes) = split_stored(self.stored.clone(), self.attribute_bytes);
        // As at AWS, a message without attributes matches no policy.
        if attributes.is_empty() {
            return None;
        }
        Some(Json::Object(attributes.iter().filter_map(attribute_member).collect()))
    }

    fn parse_body(&self) -> Option<Json> {
        if !self.budget.spend(self.stored.len()) {
            return None;
        }

        let (body, _) = split_stored(self.stored.clone(), self.attribute_bytes);
        Json::parse(&body).filter(|body| matches!(body, Json::Object(_)))
    }
}

/// Returns `None` for a binary or malformed attribute.
fn attribute_member(attribute: &MessageAttribute) -> Option<(String, Json)> {
    let value = match attribute.data_type.split('.').next()? {
        _ if attribute.data_type == "String.Array" => Json::parse(&attribute.value)?,
        "String" => Json::Text(str::from_utf8(&attribute.value).ok()?.to_owned()),
        "Number" => Json::Number(Decimal::parse(str::from_utf8(&attribute.value).ok()?)?),
        _ => return None,
    };
    Some((attribute.name.clone(), value))
}

impl Filter {
    /// How often it may compare each value of a message.
    pub(crate) fn comparisons(&self) -> usize {
        match self {
            Self::All(filters) | Self::Any(filters) => filters.iter().map(Self::comparisons).sum(),
            Self::Condition(_, rules) => rules.iter().map(Rule::comparisons).sum(),
        }
    }

    pub(crate) fn matches(&self, input: &FilterInput, budget: &FilterBudget) -> bool {
        match self {
            Self::All(filters) => filters.iter().all(|filter| filter.matches(input, budget)),
            Self::Any(filters) => filters.iter().any(|filter| filter.matches(input, budget)),
            Self::Condition(field, rules) => field.matches(rules, input, budget),
        }
    }
}

impl Field {
    /// Whether one of `rules` accepts one of the values that `input` has in this field.
    fn matches(&self, rules: &[Rule], input: &FilterInput, budget: &FilterBudget) -> bool {
        let texts: Json;
        let (document, path) = match self {
            Self::Tags => {
                texts = Json::Array(input.tags.iter().cloned().map(Json::Text).collect());
                (Some(&texts), None)
            }
            Self::RoutingKey => {
                texts = Json::Text(input.routing_key.to_owned());
                (Some(&texts), None)
            }
            Self::Attribute(name) => (input.attributes(), Some(name.as_str())),
            Self::Body(path) => (input.body(), Some(path.as_str())),
        };
        let Some(document) = document else { return false };
        if !budget.spend(0) {
            return false;
        }

        let mut values = Vec::new();
        collect_values(document, path, budget, &mut values);

        rules.iter().any(|rule| match rule {
            Rule::Exists(false) => values.is_empty(),
            rule => values.iter().any(|value| rule.accepts(value, budget)),
        })
    }
}

/// Collects the scalars at `path`, which is `None` at its end. Arrays are transparent, and a key
/// with dots counts as several.
fn collect_values<'a>(
    value: &'a Json,
    path: Option<&str>,
    budget: &FilterBudget,
    found: &mut Vec<&'a Json>,
) {
    match (value, path) {
        (Json::Array(items), _) => {
            for item in items {
                if !budget.spend(0) {
                    break;
                }
                collect_values(item, path, budget, found);
            }
        }
        (Json::Object(members), Some(path)) => {
            for (key, member) in members {
                if !budget.spend(key.len()) {
                    break;
                }
                match path.strip_prefix(key.as_str()) {
                    Some("") => collect_values(member, None, budget, found),
                    Some(rest) if rest.starts_with('.') => {
                        collect_values(member, rest.get(1..), budget, found);
                    }
                    _ => {}
                }
            }
        }
        (Json::Object(_), None) | (_, Some(_)) => {}
        (scalar, None) => found.push(scalar),
    }
}

impl Rule {
    fn comparisons(&self) -> usize {
        match self {
            Self::AnythingBut(rules) => rules.iter().map(Self::comparisons).sum(),
            Self::IgnoreCase(rules) => rules.len().max(LOWER_CASE_COMPARISONS),
            _ => 1,
        }
    }

    /// Merges the rules that compare with a text or a number, so that one lookup replaces them.
    pub(crate) fn merge(rules: Vec<Self>) -> Vec<Self> {
        let mut merged = Vec::new();
        let mut texts = BTreeSet::new();
        let mut numbers = BTreeSet::new();
        let mut in_lower_case = Vec::new();
        for rule in rules {
            match rule {
                Self::IgnoreCase(rules) => in_lower_case.extend(rules),
                Self::Wildcard(parts) if parts.len() == 1 => texts.extend(parts),
                Self::Equals(Json::Text(text)) => {
                    texts.insert(text);
                }
                Self::Equals(Json::Number(number)) => {
                    numbers.insert(number);
                }
                rule => merged.push(rule),
            }
        }

        if !in_lower_case.is_empty() {
            merged.push(Self::IgnoreCase(Self::merge(in_lower_case)));
        }
        if !texts.is_empty() || !numbers.is_empty() {
            let longest = texts.iter().map(String::len).max().unwrap_or(0);
            merged.insert(0, Self::OneOf(texts, numbers, longest));
        }
        merged
    }

    /// The most bytes of a value that the rule itself reads.
    fn bytes_read(&self, value: &Json) -> usize {
        let limit = match (self, value) {
            (Self::Exists(_) | Self::AnythingBut(_), _) => 0,
            (Self::OneOf(.., longest), Json::Text(_)) => *longest,
            (Self::Wildcard(parts), _) if parts.len() <= 2 => parts.iter().map(String::len).sum(),
            _ => usize::MAX,
        };
        value.scalar_bytes().min(limit)
    }

    fn accepts(&self, value: &Json, budget: &FilterBudget) -> bool {
        // Beyond the budget no result is valid, and a match ends the search soonest.
        if !budget.spend(self.bytes_read(value)) {
            return true;
        }

        match (self, value) {
            (Self::OneOf(texts, ..), Json::Text(text)) => texts.contains(text),
            (Self::OneOf(_, numbers, _), Json::Number(number)) => numbers.contains(number),
            (Self::Equals(wanted), value) => wanted == value,
            (Self::Exists(exists), value) => *exists && *value != Json::Null,
            (Self::AnythingBut(rules), value) => {
                !rules.iter().any(|rule| rule.accepts(value, budget))
            }
            (Self::Range(from, to), Json::Number(number)) => {
                (from.as_ref(), to.as_ref()).contains(number)
            }
            (Self::Wildcard(parts), Json::Text(text)) => has_parts(text, parts),
            (Self::IgnoreCase(rules), Json::Text(text)) => {
                let value = Json::Text(lower_case(text));
                rules.iter().any(|rule| rule.accepts(&value, budget))
            }
            (Self::Cidr(network, free_bits), Json::Text(text)) => {
                is_in_network(text, *network, *free_bits)
            }
            (Self::BindingKey(key), Json::Text(text)) => keys::key_matches(key, text),
            _ => false,
        }
    }
}

/// Whether `text` is an IP address that differs from `network` only in its last `free_bits` bits.
fn is_in_network(text: &str, network: IpAddr, free_bits: u32) -> bool {
    let difference = match (network, text.parse()) {
        (IpAddr::V4(network), Ok(IpAddr::V4(address))) => {
            u128::from(network.to_bits() ^ address.to_bits())
        }
        (IpAddr::V6(network), Ok(IpAddr::V6(address))) => network.to_bits() ^ address.to_bits(),
        _ => return false,
    };
    difference.checked_shr(free_bits).unwrap_or(0) == 0
}

/// Whether `text` consists of `parts` in their order, with anything between them.
fn has_parts(text: &str, parts: &[String]) -> bool {
    let [first, middle @ .., last] = parts else {
        return parts.first().is_some_and(|only| only == text);
    };
    let Some(rest) = text.strip_prefix(first.as_str()) else { return false };
    let Some(mut rest) = rest.strip_suffix(last.as_str()) else { return false };

    for part in middle {
        // A search would first preprocess the whole part, even for a shorter text.
        if part.len() > rest.len() {
            return false;
        }
        let Some((_, after)) = rest.split_once(part.as_str()) else { return false };
        rest = after;
    }
    true
}

/// Latin, Greek and Cyrillic letters in lower case. For later blocks of Unicode the result could
/// depend on the version of the compiler.
fn lower_case(text: &str) -> String {
    text.chars()
        .map(|character| match character {
            '\0'..'\u{530}' => character.to_lowercase().next().unwrap_or(character),
            _ => character,
        })
        .collect()
}
