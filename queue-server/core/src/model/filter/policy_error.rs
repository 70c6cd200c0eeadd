//! Why a filter policy is invalid. Users see these texts, most of which are those of Amazon SNS.

use core::fmt;

use crate::limits::MAX_FILTER_COMPARISONS;

/// Why a filter policy is invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FilterPolicyError {
    /// Its text has too many bytes.
    TooLarge,
    /// Its text is not JSON, or is nested too deeply.
    NotJson,
    /// It is JSON, but not an object.
    NotAnObject,
    /// It has too many combinations of values.
    TooComplex,
    /// It needs this many comparisons, which exceeds the limit.
    TooManyComparisons(usize),
    /// Too many keys have rules.
    TooManyKeys,
    /// A key is too long, together with the keys that lead to it.
    KeyTooLong,
    /// It is nested, although it looks at the attributes.
    NestedAttributes,
    /// A nested object has no keys.
    EmptyObject,
    /// An array has no items.
    EmptyArray,
    /// The value of this key is neither an object nor an array.
    ScalarMember(String),
    /// An array of rules contains another array.
    NestedArray,
    /// A rule has no operator, or several.
    NotOneOperator,
    /// This operator does not exist.
    UnknownOperator(String),
    /// This operator needs a string.
    OperandNotText(String),
    /// `exists` needs a boolean.
    ExistsNotBool,
    /// A `wildcard` has two stars in a row.
    ConsecutiveWildcards,
    /// A `wildcard` escapes something other than a star or a backslash.
    InvalidEscape,
    /// A `wildcard` has too many stars.
    TooManyWildcards,
    /// `anything-but` cannot contain this operator.
    UnsupportedExclusion(String),
    /// `anything-but` has a value that is neither a string nor a number.
    InvalidExcludedValue,
    /// `numeric` needs an array.
    NumericNotArray,
    /// `numeric` has something else where an operator belongs.
    InvalidRangeMember,
    /// `numeric` has no such operator.
    UnknownRangeOperator(String),
    /// This operator of `numeric` is not followed by a number.
    BoundNotNumber(String),
    /// The second operator of `numeric` is this one, and not `<` or `<=`.
    NotAnUpperBound(String),
    /// The lower bound of `numeric` is not below the upper one.
    EmptyRange,
    /// `numeric` has too many items.
    RangeTooLong,
    /// A `cidr` has no slash.
    CidrWithoutMask,
    /// A `cidr` does not start with an IP address.
    InvalidAddress,
    /// A `cidr` does not end with a number.
    MaskNotInteger,
    /// The mask of a `cidr` has more bits than its address.
    MaskTooLong,
}

impl fmt::Display for FilterPolicyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLarge => f.write_str("Filter policy is larger than 256 KB"),
            Self::NotJson => f.write_str("failed to parse JSON."),
            Self::NotAnObject => f.write_str("Filter is not an object"),
            Self::TooComplex => f.write_str("Filter policy is too complex"),
            Self::TooManyComparisons(comparisons) => write!(
                f,
                "Filter policy is too complex: it has {comparisons} patterns, and may have {MAX_FILTER_COMPARISONS}"
            ),
            Self::TooManyKeys => f.write_str("Filter policy can not have more than 5 keys"),
            Self::KeyTooLong => f.write_str("A key is too long"),
            Self::NestedAttributes => f.write_str(
                "Filter policy scope MessageAttributes does not support nested filter policy",
            ),
            Self::EmptyObject => f.write_str("Empty objects are not allowed"),
            Self::EmptyArray => f.write_str("Empty arrays are not allowed"),
            Self::ScalarMember(key) => write!(f, "\"{key}\" must be an object or an array"),
            Self::NestedArray => {
                f.write_str("Match value must be String, number, true, false, or null")
            }
            Self::NotOneOperator => f.write_str("Only one key allowed in match expression"),
            Self::UnknownOperator(operator) => write!(f, "Unrecognized match type {operator}"),
            Self::OperandNotText(operator) => {
                write!(f, "{operator} match pattern must be a string")
            }
            Self::ExistsNotBool => {
                f.write_str("exists match pattern must be either true or false.")
            }
            Self::ConsecutiveWildcards => {
                f.write_str("Consecutive wildcard characters are not allowed")
            }
            Self::InvalidEscape => f.write_str("Invalid escape character in wildcard"),
            Self::TooManyWildcards => {
                f.write_str("A wildcard pattern can have at most 3 wildcards")
            }
            Self::UnsupportedExclusion(operator) => {
                write!(f, "Unsupported anything-but pattern: {operator}")
            }
            Self::InvalidExcludedValue => {
                f.write_str("Value of anything-but must be an array or single string/number value.")
            }
            Self::NumericNotArray => f.write_str("Value of numeric must be an array."),
            Self::InvalidRangeMember => f.write_str("Invalid member in numeric match"),
            Self::UnknownRangeOperator(operator) => {
                write!(f, "Unrecognized numeric range operator: {operator}")
            }
            Self::BoundNotNumber(operator) => write!(f, "Value of {operator} must be numeric"),
            Self::NotAnUpperBound(operator) => write!(f, "Bad numeric range operator: {operator}"),
            Self::EmptyRange => f.write_str("Bottom must be less than top"),
            Self::RangeTooLong => f.write_str("Too many elements in numeric expression"),
            Self::CidrWithoutMask => f.write_str("Malformed CIDR, one '/' required"),
            Self::InvalidAddress => f.write_str("Nonstandard IP address"),
            Self::MaskNotInteger => f.write_str("Malformed CIDR, mask bits must be an integer"),
            Self::MaskTooLong => f.write_str("Malformed CIDR, too many mask bits"),
        }
    }
}

impl core::error::Error for FilterPolicyError {}
