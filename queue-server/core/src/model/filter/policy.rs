//! Compiles the filter policies of Amazon SNS. A policy is a JSON object, all of whose keys must
//! match:
//!
//! ```text
//!  {"depot": ["north", {"prefix": "east-"}],
//!   "$or": [{"kg": [{"numeric": [">", 30]}]}, {"fragile": [true]}]}
//! ```
//!
//! Source: Amazon SNS developer guide, "Message filtering".

use core::net::IpAddr;
use core::ops::Bound::{self, Excluded, Included, Unbounded};
use std::collections::BTreeSet;

use tercet_machine::Count as _;

use super::json::{Decimal, Json};
use super::policy_error::FilterPolicyError;
use super::{Field, Filter, Rule, lower_case};
use crate::limits::{
    MAX_FILTER_COMPARISONS, MAX_FILTER_COMPLEXITY, MAX_FILTER_KEYS, MAX_FILTER_PATH_BYTES,
    MAX_FILTER_POLICY_BYTES, MAX_WILDCARDS,
};

const IGNORE_CASE: &str = "equals-ignore-case";
const OPERATORS: [&str; 8] =
    ["anything-but", "cidr", IGNORE_CASE, "exists", "numeric", "prefix", "suffix", "wildcard"];

/// What a filter policy looks at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Enumeration)]
pub enum FilterScope {
    /// The attributes of a message.
    #[default]
    Attributes = 1,
    /// Its body, which must be a JSON object.
    Body = 2,
}

bilrost::empty_state_via_for_overwrite!(FilterScope);

impl FilterScope {
    /// Checks a filter policy, and returns the number of its comparisons.
    ///
    /// Errors: the policy is malformed, or exceeds a limit.
    pub fn check_policy(self, policy: &str) -> Result<usize, FilterPolicyError> {
        let comparisons = self.compile(policy)?.comparisons();
        if comparisons > MAX_FILTER_COMPARISONS {
            return Err(FilterPolicyError::TooManyComparisons(comparisons));
        }
        Ok(comparisons)
    }

    /// Compiles a filter policy. An empty text matches every message.
    pub(crate) fn compile(self, policy: &str) -> Result<Filter, FilterPolicyError> {
        if policy.is_empty() {
            return Ok(Filter::All(Vec::new()));
        }
        if policy.len() > MAX_FILTER_POLICY_BYTES {
            return Err(FilterPolicyError::TooLarge);
        }

        let json = Json::parse(policy.as_bytes()).ok_or(FilterPolicyError::NotJson)?;
        let Json::Object(members) = json else { return Err(FilterPolicyError::NotAnObject) };

        let mut compiler = Compiler { scope: self, paths: BTreeSet::new() };
        Ok(compiler.object(&members, None, 1)?.filter)
    }
}

struct Compiler {
    scope: FilterScope,
    /// The paths that have rules.
    paths: BTreeSet<String>,
}

/// A compiled part of a policy.
struct Compiled {
    filter: Filter,
    /// As AWS counts it: over all alternatives, the sum of the products of each key's rules and
    /// depth.
    complexity: usize,
}

impl Compiler {
    /// Compiles an object at the path `parent`. All of its keys must match.
    fn object(
        &mut self,
        members: &[(String, Json)],
        parent: Option<&str>,
        depth: usize,
    ) -> Result<Compiled, FilterPolicyError> {
        let mut filters = Vec::new();
        let mut complexity: usize = 1;
        for (key, value) in members {
            let member = self.member(key, value, parent, depth)?;
            complexity = complexity.saturating_mul(member.complexity);
            if complexity > MAX_FILTER_COMPLEXITY {
                return Err(FilterPolicyError::TooComplex);
            }
            filters.push(member.filter);
        }
        Ok(Compiled { filter: Filter::All(filters), complexity })
    }

    fn member(
        &mut self,
        key: &str,
        value: &Json,
        parent: Option<&str>,
        depth: usize,
    ) -> Result<Compiled, FilterPolicyError> {
        let path = match parent {
            Some(parent) => format!("{parent}.{key}"),
            None => key.to_owned(),
        };
        if path.len() > MAX_FILTER_PATH_BYTES {
            return Err(FilterPolicyError::KeyTooLong);
        }

        match value {
            Json::Array(items) if key == "$or" && are_policies(items) => {
                self.alternatives(items, parent, depth)
            }
            Json::Array(items) => {
                let filter = self.condition(path, items)?;
                Ok(Compiled { filter, complexity: items.len().saturating_mul(depth) })
            }
            Json::Object(members) => {
                if self.scope != FilterScope::Body {
                    return Err(FilterPolicyError::NestedAttributes);
                }
                if members.is_empty() {
                    return Err(FilterPolicyError::EmptyObject);
                }
                self.object(members, Some(&path), depth.plus(1))
            }
            _ => Err(FilterPolicyError::ScalarMember(key.to_owned())),
        }
    }

    /// Compiles the policies of an `$or`. One of them must match.
    fn alternatives(
        &mut self,
        policies: &[Json],
        parent: Option<&str>,
        depth: usize,
    ) -> Result<Compiled, FilterPolicyError> {
        let mut filters = Vec::new();
        let mut complexity: usize = 0;
        for policy in policies {
            let Json::Object(members) = policy else { continue };
            let alternative = self.object(members, parent, depth)?;
            complexity.increase(alternative.complexity);
            filters.push(alternative.filter);
        }
        Ok(Compiled { filter: Filter::Any(filters), complexity })
    }

    /// Compiles the rules for the value at `path`. One of them must match.
    fn condition(&mut self, path: String, items: &[Json]) -> Result<Filter, FilterPolicyError> {
        if items.is_empty() {
            return Err(FilterPolicyError::EmptyArray);
        }
        self.paths.insert(path.clone());
        if self.paths.len() > MAX_FILTER_KEYS {
            return Err(FilterPolicyError::TooManyKeys);
        }

        let field = match self.scope {
            FilterScope::Attributes => Field::Attribute(path),
            FilterScope::Body => Field::Body(path),
        };
        let rules = items.iter().map(rule).collect::<Result<_, _>>()?;
        Ok(Filter::Condition(field, Rule::merge(rules)))
    }
}

/// Whether the items of `$or` are policies. Otherwise it is an ordinary key.
fn are_policies(items: &[Json]) -> bool {
    items.len() >= 2 && items.iter().all(is_policy)
}

fn is_policy(item: &Json) -> bool {
    let Json::Object(members) = item else { return false };
    !members.is_empty() && members.iter().all(|(key, _)| !OPERATORS.contains(&key.as_str()))
}

/// Compiles a value, or an operator with its operand.
fn rule(item: &Json) -> Result<Rule, FilterPolicyError> {
    let (operator, operand) = match item {
        Json::Array(_) => return Err(FilterPolicyError::NestedArray),
        Json::Object(members) => only_member(members)?,
        scalar => return Ok(Rule::Equals(scalar.clone())),
    };

    match (operator, operand) {
        ("exists", Json::Bool(exists)) => Ok(Rule::Exists(*exists)),
        ("exists", _) => Err(FilterPolicyError::ExistsNotBool),
        ("numeric", Json::Array(items)) => range(items),
        ("numeric", _) => Err(FilterPolicyError::NumericNotArray),
        ("cidr", Json::Text(text)) => cidr(text),
        ("anything-but", operand) => Ok(Rule::AnythingBut(Rule::merge(excluded(operand)?))),
        (operator, operand) => text_rule(operator, operand),
    }
}

fn only_member(members: &[(String, Json)]) -> Result<(&str, &Json), FilterPolicyError> {
    match members {
        [(operator, operand)] => Ok((operator, operand)),
        _ => Err(FilterPolicyError::NotOneOperator),
    }
}

/// Compiles an operator that compares texts.
fn text_rule(operator: &str, operand: &Json) -> Result<Rule, FilterPolicyError> {
    if !OPERATORS.contains(&operator) {
        return Err(FilterPolicyError::UnknownOperator(operator.to_owned()));
    }

    let (text, ignores_case) = match operand {
        Json::Text(text) => (text, operator == IGNORE_CASE),
        Json::Object(members) if matches!(operator, "prefix" | "suffix") => {
            let (IGNORE_CASE, Json::Text(text)) = only_member(members)? else {
                return Err(FilterPolicyError::OperandNotText(operator.to_owned()));
            };
            (text, true)
        }
        _ => return Err(FilterPolicyError::OperandNotText(operator.to_owned())),
    };
    let text = if ignores_case { lower_case(text) } else { text.clone() };

    let rule = Rule::Wildcard(match operator {
        "prefix" => vec![text, String::new()],
        "suffix" => vec![String::new(), text],
        "wildcard" => wildcard_parts(&text)?,
        _ => vec![text],
    });
    Ok(if ignores_case { Rule::IgnoreCase(vec![rule]) } else { rule })
}

/// Splits a pattern at its stars, and resolves its escapes.
fn wildcard_parts(pattern: &str) -> Result<Vec<String>, FilterPolicyError> {
    let mut parts = Vec::new();
    let mut part = String::new();
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        match character {
            '*' if part.is_empty() && !parts.is_empty() => {
                return Err(FilterPolicyError::ConsecutiveWildcards);
            }
            '*' => parts.push(core::mem::take(&mut part)),
            '\\' => match characters.next() {
                Some(escaped @ ('*' | '\\')) => part.push(escaped),
                _ => return Err(FilterPolicyError::InvalidEscape),
            },
            other => part.push(other),
        }
    }

    if parts.len() > MAX_WILDCARDS {
        return Err(FilterPolicyError::TooManyWildcards);
    }
    parts.push(part);
    Ok(parts)
}

/// The rules inside `anything-but`.
fn excluded(operand: &Json) -> Result<Vec<Rule>, FilterPolicyError> {
    let Json::Object(members) = operand else {
        return one_or_many(operand)?.iter().map(excluded_value).collect();
    };

    match only_member(members)? {
        (operator @ ("prefix" | "suffix" | "wildcard" | IGNORE_CASE), operand) => {
            one_or_many(operand)?.iter().map(|item| text_rule(operator, item)).collect()
        }
        (operator, _) => Err(FilterPolicyError::UnsupportedExclusion(operator.to_owned())),
    }
}

fn excluded_value(value: &Json) -> Result<Rule, FilterPolicyError> {
    match value {
        Json::Text(_) | Json::Number(_) => Ok(Rule::Equals(value.clone())),
        _ => Err(FilterPolicyError::InvalidExcludedValue),
    }
}

/// The items of an array, or else the operand itself.
fn one_or_many(operand: &Json) -> Result<&[Json], FilterPolicyError> {
    match operand {
        Json::Array(items) if items.is_empty() => Err(FilterPolicyError::EmptyArray),
        Json::Array(items) => Ok(items),
        item => Ok(core::slice::from_ref(item)),
    }
}

/// An operator and its number in the operand of `numeric`, such as `">=", 30`.
struct Comparison<'a> {
    operator: &'a str,
    number: &'a Decimal,
}

impl<'a> Comparison<'a> {
    /// Reads the comparison that starts at `index`.
    fn parse(items: &'a [Json], index: usize) -> Result<Self, FilterPolicyError> {
        let Some(Json::Text(operator)) = items.get(index) else {
            return Err(FilterPolicyError::InvalidRangeMember);
        };
        if !["=", "<", "<=", ">", ">="].contains(&operator.as_str()) {
            return Err(FilterPolicyError::UnknownRangeOperator(operator.clone()));
        }

        let Some(Json::Number(number)) = items.get(index.plus(1)) else {
            return Err(FilterPolicyError::BoundNotNumber(operator.clone()));
        };
        Ok(Self { operator, number })
    }

    fn bound(&self) -> Bound<Decimal> {
        match self.operator {
            "<" | ">" => Excluded(self.number.clone()),
            _ => Included(self.number.clone()),
        }
    }
}

/// Compiles the operand of `numeric`: one comparison, or a lower and then an upper bound.
fn range(items: &[Json]) -> Result<Rule, FilterPolicyError> {
    let first = Comparison::parse(items, 0)?;
    match (first.operator, items.len()) {
        ("=", 2) => Ok(Rule::Range(first.bound(), first.bound())),
        ("<" | "<=", 2) => Ok(Rule::Range(Unbounded, first.bound())),
        (_, 2) => Ok(Rule::Range(first.bound(), Unbounded)),
        (">" | ">=", 3 | 4) => {
            let second = Comparison::parse(items, 2)?;
            if !matches!(second.operator, "<" | "<=") {
                return Err(FilterPolicyError::NotAnUpperBound(second.operator.to_owned()));
            }
            if first.number >= second.number {
                return Err(FilterPolicyError::EmptyRange);
            }
            Ok(Rule::Range(first.bound(), second.bound()))
        }
        _ => Err(FilterPolicyError::RangeTooLong),
    }
}

/// Compiles a network such as `10.0.0.0/24`.
fn cidr(text: &str) -> Result<Rule, FilterPolicyError> {
    let (address, mask_bits) = text.split_once('/').ok_or(FilterPolicyError::CidrWithoutMask)?;
    let address: IpAddr = address.parse().map_err(|_| FilterPolicyError::InvalidAddress)?;
    let mask_bits = mask_bits.parse().map_err(|_| FilterPolicyError::MaskNotInteger)?;

    let all_bits: u32 = if address.is_ipv4() { 32 } else { 128 };
    let free_bits = all_bits.checked_sub(mask_bits).ok_or(FilterPolicyError::MaskTooLong)?;
    Ok(Rule::Cidr(address, free_bits))
}
