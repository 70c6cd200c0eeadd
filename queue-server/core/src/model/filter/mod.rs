//! Filters: which subscriptions a published message matches.
//!
//! ```text
//!  tags, binding keys (`keys`) ──┐                         ┌─ tags, routing key
//!  a filter policy (`policy`) ───┴─> Filter: conditions on ┴─ attributes, the body (`json`)
//! ```
//!
//! A condition holds if one of its rules accepts one of the values of its field.

pub(crate) mod json;
pub(crate) mod keys;
pub(crate) mod policy;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use core::cell::{Cell, OnceCell};
use core::net::IpAddr;
use core::ops::{Bound, RangeBounds as _};

use bytes::Bytes;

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

/// The work that the filters of one publish may still do.
pub(crate) struct FilterBudget(Cell<Option<usize>>);

impl FilterBudget {
    pub(crate) const fn new(steps: usize) -> Self {
        Self(Cell::new(Some(steps)))
    }

    /// Counts a step that reads `bytes`. Returns false if it must not be made.
    fn spend(&self, bytes: usize) -> bool {
        let steps = (bytes / FILTER_BYTES_PER_STEP).saturating_add(1);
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
    /// Pays for the parsing, whose result all filters share.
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
        let (attributes, body) = (OnceCell::new(), OnceCell::new());
        Self { tags, routing_key, stored, attribute_bytes, budget, attributes, body }
    }

    /// As at AWS, a message without attributes matches no policy.
    fn attributes(&self) -> Option<&Json> {
        let parse = || {
            self.budget.spend(self.attribute_bytes as usize).then_some(())?;
            let (_, attributes) = split_stored(self.stored.clone(), self.attribute_bytes);
            let members = attributes.iter().filter_map(attribute_member);
            (!attributes.is_empty()).then(|| Json::Object(members.collect()))
        };
        self.attributes.get_or_init(parse).as_ref()
    }

    fn body(&self) -> Option<&Json> {
        let parse = || {
            self.budget.spend(self.stored.len()).then_some(())?;
            let (body, _) = split_stored(self.stored.clone(), self.attribute_bytes);
            Json::parse(&body).filter(|body| matches!(body, Json::Object(_)))
        };
        self.body.get_or_init(parse).as_ref()
    }
}

/// Returns `None` for a binary or malformed attribute.
fn attribute_member(attribute: &MessageAttribute) -> Option<(String, Json)> {
    let text = || str::from_utf8(&attribute.value).ok();
    let value = match attribute.data_type.split('.').next()? {
        _ if attribute.data_type == "String.Array" => Json::parse(&attribute.value)?,
        "String" => Json::Text(text()?.to_owned()),
        "Number" => Json::Number(Decimal::parse(text()?)?),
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
            Self::Condition(field, rules) => {
                let texts: Json;
                let text = |text: &str| Json::Text(text.to_owned());
                let (document, path) = match field {
                    Field::Tags => {
                        texts = Json::Array(input.tags.iter().map(|tag| text(tag)).collect());
                        (Some(&texts), None)
                    }
                    Field::RoutingKey => {
                        texts = text(input.routing_key);
                        (Some(&texts), None)
                    }
                    Field::Attribute(name) => (input.attributes(), Some(name.as_str())),
                    Field::Body(path) => (input.body(), Some(path.as_str())),
                };
                let Some(document) = document.filter(|_| budget.spend(0)) else { return false };
                let mut values = Vec::new();
                collect_values(document, path, budget, &mut values);
                rules.iter().any(|rule| match rule {
                    Rule::Exists(false) => values.is_empty(),
                    rule => values.iter().any(|value| rule.accepts(value, budget)),
                })
            }
        }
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
            for item in items.iter().take_while(|_| budget.spend(0)) {
                collect_values(item, path, budget, found);
            }
        }
        (Json::Object(members), Some(path)) => {
            for (key, member) in members.iter().take_while(|(key, _)| budget.spend(key.len())) {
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
        let (mut texts, mut numbers, mut merged) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
        let mut in_lower_case = Vec::new();
        for rule in rules {
            match rule {
                Self::IgnoreCase(rules) => in_lower_case.extend(rules),
                Self::Wildcard(parts) if parts.len() == 1 => texts.extend(parts),
                Self::Equals(Json::Text(text)) => drop(texts.insert(text)),
                Self::Equals(Json::Number(number)) => drop(numbers.insert(number)),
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
            (Self::Wildcard(parts), Json::Text(text)) => has_parts(text, parts).is_some(),
            (Self::IgnoreCase(rules), Json::Text(text)) => {
                let value = Json::Text(lower_case(text));
                rules.iter().any(|rule| rule.accepts(&value, budget))
            }
            (Self::Cidr(network, free_bits), Json::Text(text)) => {
                let difference = match (network, text.parse()) {
                    (IpAddr::V4(a), Ok(IpAddr::V4(b))) => u128::from(a.to_bits() ^ b.to_bits()),
                    (IpAddr::V6(a), Ok(IpAddr::V6(b))) => a.to_bits() ^ b.to_bits(),
                    _ => return false,
                };
                difference.checked_shr(*free_bits).unwrap_or(0) == 0
            }
            (Self::BindingKey(key), Json::Text(text)) => keys::key_matches(key, text),
            _ => false,
        }
    }
}

fn has_parts(text: &str, parts: &[String]) -> Option<()> {
    let [first, middle @ .., last] = parts else {
        return (parts.first()? == text).then_some(());
    };
    let mut rest = text.strip_prefix(first.as_str())?.strip_suffix(last.as_str())?;
    for part in middle {
        // The search prepares the whole part, even for a shorter text.
        (_, rest) = (part.len() <= rest.len()).then(|| rest.split_once(part.as_str()))??;
    }
    Some(())
}

/// Latin, Greek and Cyrillic letters in lower case. For later blocks of Unicode the result could
/// depend on the release of the compiler.
fn lower_case(text: &str) -> String {
    let lower = |character: char| match character {
        '\0'..'\u{530}' => character.to_lowercase().next().unwrap_or(character),
        _ => character,
    };
    text.chars().map(lower).collect()
}
