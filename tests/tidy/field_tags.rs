//! Each named field of a bilrost message states its tag.
//!
//! An implicit tag follows from the position of its field, so moving the field would change a
//! stored format.

use crate::assert_no_violations;
use crate::repository::{SourceFile, files, samples};
use crate::rust_source::RustSource;

/// Whether the token at `index` begins a `derive` of `bilrost::Message` or `bilrost::Oneof`.
fn derives_bilrost(source: &RustSource, index: usize) -> bool {
    if !source.matches(index, &["derive", "("]) {
        return false;
    }

    let list = index + 1;
    (list..list + source.token_tree(list).len()).any(|index| {
        source.matches(index, &["bilrost", "::", "Message"])
            || source.matches(index, &["bilrost", "::", "Oneof"])
    })
}

/// Whether the token at `index` begins an attribute that gives a tag, or that says `ignore`.
fn states_tag(source: &RustSource, index: usize) -> bool {
    if !source.matches(index, &["bilrost", "("]) {
        return false;
    }

    // In a macro, the tag may be a variable.
    let argument = source.tokens[index + 2].text.as_str();
    matches!(argument, "tag" | "ignore" | "$") || argument.parse::<u32>().is_ok()
}

/// Checks the struct or enum whose `derive` is the token at index `derive`.
fn check_type(file: &SourceFile, derive: usize) -> Vec<String> {
    let source = file.rust();
    let body = (derive..source.tokens.len())
        .find(|index| source.matches(*index, &["{"]) || source.matches(*index, &[";"]))
        .expect("a type has a body, or ends with a semicolon");

    let mut violations = Vec::new();
    let mut has_tag = false;
    for index in body..body + source.token_tree(body).len() {
        if states_tag(source, index) {
            has_tag = true;
        } else if source.matches(index, &["{"]) {
            // The tag of a variant is not that of its first field.
            has_tag = false;
        } else if source.matches(index, &[":"]) {
            if !has_tag {
                let field = &source.tokens[index - 1];
                let problem = format!("`{}` has no tag; add #[bilrost(N)]", field.text);
                violations.push(file.violation(field.line, &problem));
            }
            has_tag = false;
        }
    }
    violations
}

fn check_tags(files: &[SourceFile]) -> Vec<String> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| !file.is_test()) {
        let source = file.rust();
        for index in 0..source.tokens.len() {
            if derives_bilrost(source, index) {
                violations.extend(check_type(file, index));
            }
        }
    }
    violations
}

#[test]
fn each_field_states_its_tag() {
    assert_no_violations(&check_tags(&files()));
}

#[test]
fn detects_a_field_without_a_tag() {
    let code = "#[derive(Clone, bilrost::Message)]
        struct A { #[bilrost(1)] a: u32, b: u32, #[bilrost(ignore)] c: u32 }
        #[derive(bilrost::Oneof)]
        enum B { #[bilrost(tag(1), message)] C { d: u32, #[bilrost(tag(2))] e: u32 } }
        #[derive(bilrost::Message)] struct D { #[bilrost(encoding(varint))] f: u8 }
        #[derive(bilrost::Message)] struct E(u32);
        #[derive(Clone)] struct F { g: u32 }";
    let files = samples(&[("core/src/row.rs", code), ("core/tests/row.rs", code)]);

    let expected = [
        "core/src/row.rs:2: `b` has no tag; add #[bilrost(N)]",
        "core/src/row.rs:4: `d` has no tag; add #[bilrost(N)]",
        "core/src/row.rs:5: `f` has no tag; add #[bilrost(N)]",
    ];
    assert_eq!(check_tags(&files), expected);
}
