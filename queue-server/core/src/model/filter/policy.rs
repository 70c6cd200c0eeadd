//! Compiles the filter policies of Amazon SNS. A policy is a JSON object, all of whose keys must
//! match:
//!
//! ```text
//!  {"depot": ["north", {"prefix": "east-"}],
//!   "$or": [{"kg": [{"numeric": [">", 30]}]}, {"fragile": [true]}]}
//! ```
//!
//! Source: Amazon SNS developer guide, "Message filtering". The reasons for refusals are AWS's.

use core::net::IpAddr;
use core::ops::Bound::{Excluded, Included, Unbounded};
use std::collections::BTreeSet;

use super::json::Json;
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
    /// Checks a filter policy, and returns the number of its comparisons. Errors: the reason, for the user.
    pub fn check_policy(self, policy: &str) -> Result<usize, String> {
        let comparisons = self.compile(policy)?.comparisons();
        if comparisons > MAX_FILTER_COMPARISONS {
            return Err(format!(
                "Filter policy is too complex: it has {comparisons} patterns, and may have {MAX_FILTER_COMPARISONS}"
            ));
        }
        Ok(comparisons)
    }

    /// An empty text matches every message.
    pub(crate) fn compile(self, policy: &str) -> Result<Filter, String> {
        if policy.is_empty() {
            return Ok(Filter::All(Vec::new()));
        }
        ensure(policy.len() <= MAX_FILTER_POLICY_BYTES, "Filter policy is larger than 256 KB")?;
        let Json::Object(members) =
            Json::parse(policy.as_bytes()).ok_or("failed to parse JSON.")?
        else {
            return Err("Filter is not an object".into());
        };
        let mut compiler = Compiler { scope: self, paths: BTreeSet::new() };
        Ok(compiler.object(&members, None, 1)?.0)
    }
}

fn ensure(condition: bool, reason: &str) -> Result<(), String> {
    if condition { Ok(()) } else { Err(reason.to_owned()) }
}

struct Compiler {
    scope: FilterScope,
    /// The paths that have rules.
    paths: BTreeSet<String>,
}

impl Compiler {
    /// Returns the filter of an object at `parent`, and its complexity: over all alternatives, the
    /// sum of the products of each key's rules and depth.
    fn object(
        &mut self,
        members: &[(String, Json)],
        parent: Option<&str>,
        depth: usize,
    ) -> Result<(Filter, usize), String> {
        let (mut filters, mut product) = (Vec::new(), 1_usize);
        for (key, value) in members {
            let path = parent.map_or_else(|| key.clone(), |parent| format!("{parent}.{key}"));
            ensure(path.len() <= MAX_FILTER_PATH_BYTES, "A key is too long")?;
            let (filter, complexity) = match value {
                Json::Array(items) if key == "$or" && are_policies(items) => {
                    self.alternatives(items, parent, depth)?
                }
                Json::Array(items) => {
                    (self.condition(path, items)?, items.len().saturating_mul(depth))
                }
                Json::Object(members) => {
                    ensure(
                        self.scope == FilterScope::Body,
                        "Filter policy scope MessageAttributes does not support nested filter policy",
                    )?;
                    ensure(!members.is_empty(), "Empty objects are not allowed")?;
                    self.object(members, Some(&path), depth.saturating_add(1))?
                }
                _ => return Err(format!("\"{key}\" must be an object or an array")),
            };
            product = product.saturating_mul(complexity);
            ensure(product <= MAX_FILTER_COMPLEXITY, "Filter policy is too complex")?;
            filters.push(filter);
        }
        Ok((Filter::All(filters), product))
    }

    fn alternatives(
        &mut self,
        policies: &[Json],
        parent: Option<&str>,
        depth: usize,
    ) -> Result<(Filter, usize), String> {
        let (mut filters, mut sum) = (Vec::new(), 0_usize);
        for policy in policies {
            let Json::Object(members) = policy else { continue };
            let (filter, complexity) = self.object(members, parent, depth)?;
            sum = sum.saturating_add(complexity);
            filters.push(filter);
        }
        Ok((Filter::Any(filters), sum))
    }

    fn condition(&mut self, path: String, items: &[Json]) -> Result<Filter, String> {
        ensure(!items.is_empty(), "Empty arrays are not allowed")?;
        self.paths.insert(path.clone());
        ensure(self.paths.len() <= MAX_FILTER_KEYS, "Filter policy can not have more than 5 keys")?;
        let field = match self.scope {
            FilterScope::Attributes => Field::Attribute(path),
            FilterScope::Body => Field::Body(path),
        };
        Ok(Filter::Condition(field, Rule::merge(items.iter().map(rule).collect::<Result<_, _>>()?)))
    }
}

/// Whether the items of `$or` are policies. Otherwise it is an ordinary key.
fn are_policies(items: &[Json]) -> bool {
    let is_key = |(key, _): &(String, Json)| !OPERATORS.contains(&key.as_str());
    let is_policy = |item: &Json| match item {
        Json::Object(members) => !members.is_empty() && members.iter().all(is_key),
        _ => false,
    };
    items.len() >= 2 && items.iter().all(is_policy)
}

fn rule(item: &Json) -> Result<Rule, String> {
    let (operator, operand) = match item {
        Json::Array(_) => {
            return Err("Match value must be String, number, true, false, or null".into());
        }
        Json::Object(members) => only_member(members)?,
        scalar => return Ok(Rule::Equals(scalar.clone())),
    };
    match (operator, operand) {
        ("exists", Json::Bool(exists)) => Ok(Rule::Exists(*exists)),
        ("exists", _) => Err("exists match pattern must be either true or false.".into()),
        ("numeric", Json::Array(items)) => range(items),
        ("numeric", _) => Err("Value of numeric must be an array.".into()),
        ("cidr", Json::Text(text)) => cidr(text),
        ("anything-but", operand) => excluded(operand).map(Rule::merge).map(Rule::AnythingBut),
        (operator, operand) => text_rule(operator, operand),
    }
}

fn only_member(members: &[(String, Json)]) -> Result<(&str, &Json), String> {
    match members {
        [(operator, operand)] => Ok((operator, operand)),
        _ => Err("Only one key allowed in match expression".into()),
    }
}

fn text_rule(operator: &str, operand: &Json) -> Result<Rule, String> {
    let no_text = || format!("{operator} match pattern must be a string");
    let (text, ignores_case) = match operand {
        _ if !OPERATORS.contains(&operator) => {
            return Err(format!("Unrecognized match type {operator}"));
        }
        Json::Text(text) => (text, operator == IGNORE_CASE),
        Json::Object(members) if matches!(operator, "prefix" | "suffix") => {
            let (IGNORE_CASE, Json::Text(text)) = only_member(members)? else {
                return Err(no_text());
            };
            (text, true)
        }
        _ => return Err(no_text()),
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

fn wildcard_parts(pattern: &str) -> Result<Vec<String>, String> {
    let (mut parts, mut part, mut characters) = (Vec::new(), String::new(), pattern.chars());
    while let Some(character) = characters.next() {
        match character {
            '*' if part.is_empty() && !parts.is_empty() => {
                return Err("Consecutive wildcard characters are not allowed".into());
            }
            '*' => parts.push(core::mem::take(&mut part)),
            '\\' => {
                let escaped = characters.next().filter(|next| matches!(next, '*' | '\\'));
                part.push(escaped.ok_or("Invalid escape character in wildcard")?);
            }
            other => part.push(other),
        }
    }
    ensure(parts.len() <= MAX_WILDCARDS, "A wildcard pattern can have at most 3 wildcards")?;
    parts.push(part);
    Ok(parts)
}

/// The rules inside `anything-but`.
fn excluded(operand: &Json) -> Result<Vec<Rule>, String> {
    let each = |operand: &Json, rule: &dyn Fn(&Json) -> Result<Rule, String>| match operand {
        Json::Array(items) if items.is_empty() => Err("Empty arrays are not allowed".into()),
        Json::Array(items) => items.iter().map(rule).collect(),
        item => Ok(vec![rule(item)?]),
    };
    let Json::Object(members) = operand else {
        return each(operand, &|item| match item {
            Json::Text(_) | Json::Number(_) => Ok(Rule::Equals(item.clone())),
            _ => {
                Err("Value of anything-but must be an array or single string/number value.".into())
            }
        });
    };
    match only_member(members)? {
        (operator @ ("prefix" | "suffix" | "wildcard" | IGNORE_CASE), operand) => {
            each(operand, &|item| text_rule(operator, item))
        }
        (operator, _) => Err(format!("Unsupported anything-but pattern: {operator}")),
    }
}

fn range(items: &[Json]) -> Result<Rule, String> {
    let comparison = |at: usize| match (items.get(at), items.get(at.saturating_add(1))) {
        (Some(Json::Text(operator)), _) if !["=", "<", "<=", ">", ">="].contains(&&**operator) => {
            Err(format!("Unrecognized numeric range operator: {operator}"))
        }
        (Some(Json::Text(operator)), Some(Json::Number(number))) => {
            let bound = if operator.ends_with('=') { Included } else { Excluded };
            Ok((operator.as_str(), number, bound(number.clone())))
        }
        (Some(Json::Text(operator)), _) => Err(format!("Value of {operator} must be numeric")),
        _ => Err("Invalid member in numeric match".to_owned()),
    };
    let (operator, bottom, bound) = comparison(0)?;
    match (operator, items.len()) {
        ("=", 2) => Ok(Rule::Range(bound.clone(), bound)),
        ("<" | "<=", 2) => Ok(Rule::Range(Unbounded, bound)),
        (_, 2) => Ok(Rule::Range(bound, Unbounded)),
        (">" | ">=", 3 | 4) => match comparison(2)? {
            ("<" | "<=", top, upper) if bottom < top => Ok(Rule::Range(bound, upper)),
            ("<" | "<=", ..) => Err("Bottom must be less than top".into()),
            (operator, ..) => Err(format!("Bad numeric range operator: {operator}")),
        },
        _ => Err("Too many elements in numeric expression".into()),
    }
}

fn cidr(text: &str) -> Result<Rule, String> {
    let (address, bits) = text.split_once('/').ok_or("Malformed CIDR, one '/' required")?;
    let address: IpAddr = address.parse().map_err(|_| "Nonstandard IP address")?;
    let bits = bits.parse().map_err(|_| "Malformed CIDR, mask bits must be an integer")?;
    let all_bits: u32 = if address.is_ipv4() { 32 } else { 128 };
    Ok(Rule::Cidr(address, all_bits.checked_sub(bits).ok_or("Malformed CIDR, too many mask bits")?))
}
