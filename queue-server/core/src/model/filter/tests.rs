//! Which messages a policy matches. Replicas of all releases must agree on these tables.

use bytes::Bytes;

use super::policy::FilterScope::{self, Attributes, Body};
use super::{FilterBudget, FilterInput};
use crate::model::message_attributes::{MessageAttribute, append_attributes};

/// Each attribute is a name, a type and a value.
fn matches(scope: FilterScope, policy: &str, body: &str, attributes: &[[&str; 3]]) -> bool {
    let attributes = attributes.iter().map(|[name, data_type, value]| MessageAttribute {
        name: (*name).to_owned(),
        data_type: (*data_type).to_owned(),
        value: Bytes::from((*value).to_owned()),
    });
    let (stored, attribute_bytes) = append_attributes(body.to_owned().into(), attributes);
    let (filter, budget) =
        (scope.compile(policy).expect(policy), FilterBudget::new(crate::limits::MAX_FILTER_STEPS));
    let is_match =
        filter.matches(&FilterInput::new(&[], "", &stored, attribute_bytes, &budget), &budget);
    assert!(!budget.is_exceeded());
    is_match
}

#[test]
fn each_operator_accepts_its_values() {
    // A rule, values that it accepts, and values that it does not.
    let table: &[(&str, &[&str], &[&str])] = &[
        (r#""a""#, &[r#""a""#, r#"["b",["a"]]"#], &[r#""A""#, "[]", r#"{"a":"a"}"#]),
        ("7", &["7.0", "0.7e1"], &[r#""7""#, "7.01"]),
        ("true", &["true"], &[r#""true""#, "false"]),
        ("null", &["null"], &[r#""null""#, "[]"]),
        (r#"{"prefix":"ab"}"#, &[r#""ab""#, r#""abc""#], &[r#""Ab""#, r#""cab""#, "1"]),
        (r#"{"suffix":".png"}"#, &[r#""a.png""#], &[r#""a.png.gz""#]),
        (r#"{"equals-ignore-case":"Är"}"#, &[r#""äR""#], &[r#""ärm""#]),
        (r#"{"prefix":{"equals-ignore-case":"AB"}}"#, &[r#""aBc""#], &[r#""cab""#]),
        (r#"{"wildcard":"a*b*a"}"#, &[r#""aba""#, r#""a-b-a""#], &[r#""ab""#, r#""aa""#]),
        (r#"{"wildcard":"a*a"}"#, &[r#""aa""#], &[r#""a""#]),
        (r#"{"wildcard":"\\**"}"#, &[r#""*a""#], &[r#""a""#]),
        (r#"{"anything-but":["a",1]}"#, &[r#""b""#, "2", r#"["a","b"]"#], &[r#""a""#, "1.0", "[]"]),
        (r#"{"anything-but":{"prefix":"a"}}"#, &[r#""ba""#], &[r#""ab""#]),
        (r#"{"anything-but":{"suffix":["a","b"]}}"#, &[r#""ac""#], &[r#""ca""#, r#""b""#]),
        (r#"{"numeric":["=",-5]}"#, &["-5.0"], &["5", r#""-5""#]),
        (r#"{"numeric":["<",0]}"#, &["-0.1"], &["0"]),
        (r#"{"numeric":[">",0,"<=",150]}"#, &["0.001", "150"], &["0", "150.001"]),
        (r#"{"cidr":"10.0.0.0/24"}"#, &[r#""10.0.0.255""#], &[r#""10.0.1.0""#, r#""::1""#, "1"]),
        (r#"{"cidr":"::/0"}"#, &[r#""fe80::1""#], &[r#""10.0.0.1""#]),
        (r#"{"exists":true}"#, &["0", r#""""#], &["null", "[]", r#"{"a":1}"#]),
        (r#"{"exists":false}"#, &["[]", r#"{"a":1}"#], &["0", "null"]),
    ];
    for (rule, accepted, others) in table {
        for value in accepted.iter().chain(*others) {
            let (policy, body) = (format!(r#"{{"k":[{rule}]}}"#), format!(r#"{{"k":{value}}}"#));
            assert_eq!(
                matches(Body, &policy, &body, &[]),
                accepted.contains(value),
                "{rule} {value}"
            );
        }
    }
}

#[test]
fn keys_lead_into_the_body() {
    let either = r#"{"a":[1],"$or":[{"b":[1]},{"c":{"$or":[{"d":[1]},{"e":[1]}]}}]}"#;
    for (policy, body, expected) in [
        (r#"{"a":{"b":[1]}}"#, r#"{"a":[[{"b":2},{"b":[1]}]]}"#, true),
        (r#"{"a":{"b":[1]}}"#, r#"{"a.b":1}"#, true),
        (r#"{"a.b":[1]}"#, r#"{"a":{"b":1}}"#, true),
        (r#"{"a.b":[1]}"#, r#"{"ab":1,"a":1,"b":1}"#, false),
        (r#"{"a":[1],"b":[1]}"#, r#"{"a":1}"#, false),
        (r#"{"a":[{"exists":false}]}"#, "{}", true),
        (r#"{"a":[{"exists":false}]}"#, "[]", false),
        (r#"{"a":[{"exists":false}]}"#, "text", false),
        (either, r#"{"a":1,"c":{"e":1}}"#, true),
        (either, r#"{"a":1,"e":1}"#, false),
        (either, r#"{"b":1}"#, false),
        (r#"{"$or":[{"prefix":"a"},"b"]}"#, r#"{"$or":"b"}"#, true),
        ("{}", "text", true),
    ] {
        assert_eq!(matches(Body, policy, body, &[]), expected, "{policy} {body}");
    }
}

#[test]
fn attributes_have_the_value_of_their_type() {
    let table: &[(&str, &[[&str; 3]], bool)] = &[
        (r#"{"a.b":["1"]}"#, &[["a.b", "String.label", "1"]], true),
        (r#"{"a":[1]}"#, &[["a", "String", "1"]], false),
        (r#"{"a":[1]}"#, &[["a", "Number.float", "1.00"]], true),
        (r#"{"a":[true]}"#, &[["a", "String.Array", r#"["x", true]"#]], true),
        (r#"{"a":["x"]}"#, &[["a", "String.Array", "[x]"]], false),
        (r#"{"a":[{"exists":true}]}"#, &[["a", "Binary", "x"]], false),
        (r#"{"a":[{"exists":false}]}"#, &[["b", "String", "x"]], true),
        (r#"{"a":[{"exists":false}]}"#, &[], false),
    ];
    for (policy, attributes, expected) in table {
        let is_match = matches(Attributes, policy, r#"{"a":1}"#, attributes);
        assert_eq!(is_match, *expected, "{policy} {attributes:?}");
    }
}

#[test]
fn invalid_policies_are_refused_with_their_reason() {
    let values = |count: usize| vec!["1"; count].join(",");
    let nested = format!(r#"{{"a":{{"b":[{}]}}}}"#, values(76));
    let either = format!(r#"{{"$or":[{{"a":[{0}]}},{{"b":[{0}]}}]}}"#, values(76));
    for (policy, reason) in [
        ("{", "failed to parse"),
        ("[]", "not an object"),
        (r#"{"a":1}"#, "must be an object or an array"),
        (r#"{"a":[]}"#, "Empty arrays"),
        (r#"{"a":{}}"#, "Empty objects"),
        (r#"{"a":[[1]]}"#, "Match value must be"),
        (r#"{"a":[{"prefix":"a","suffix":"b"}]}"#, "Only one key"),
        (r#"{"a":[{"like":"a"}]}"#, "Unrecognized match type like"),
        (r#"{"a":[{"prefix":1}]}"#, "must be a string"),
        (r#"{"a":[{"exists":"yes"}]}"#, "either true or false"),
        (r#"{"a":[{"anything-but":[true]}]}"#, "anything-but must be"),
        (r#"{"a":[{"anything-but":{"cidr":"::/0"}}]}"#, "Unsupported anything-but"),
        (r#"{"a":[{"numeric":[]}]}"#, "Invalid member"),
        (r#"{"a":[{"numeric":["!",1]}]}"#, "Unrecognized numeric"),
        (r#"{"a":[{"numeric":[">","1"]}]}"#, "must be numeric"),
        (r#"{"a":[{"numeric":[">",1,"<",1]}]}"#, "Bottom must be less"),
        (r#"{"a":[{"numeric":[">",1,">",2]}]}"#, "Bad numeric range"),
        (r#"{"a":[{"numeric":["<",2,">",1]}]}"#, "Too many elements"),
        (r#"{"a":[{"cidr":"10.0.0.0/33"}]}"#, "Malformed CIDR"),
        (r#"{"a":[{"wildcard":"a**"}]}"#, "Consecutive"),
        (r#"{"a":[{"wildcard":"*a*a*a*"}]}"#, "at most 3"),
        (r#"{"a":[1],"b":[1],"c":[1],"d":[1],"e":[1],"f":[1]}"#, "more than 5 keys"),
        (&nested, "too complex"),
        (&either, "too complex"),
    ] {
        let error = Body.check_policy(policy).expect_err(policy).to_string();
        assert!(error.contains(reason), "{policy}: {error}");
    }
    assert_eq!(Attributes.check_policy(&format!(r#"{{"a":[{}]}}"#, values(150))), Ok(1));
    assert!(Attributes.check_policy(r#"{"a":{"b":[1]}}"#).is_err());
}
