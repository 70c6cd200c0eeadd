//! Rust source as flat lists of tokens and comments.
//!
//! The rules use tokens and not a syntax tree, because they also apply inside macro calls.

use std::ops::Range;

use proc_macro2::{LexError, TokenStream, TokenTree};

/// An identifier, a keyword, a literal with its quotes, a bracket, `::` or a punctuation character.
pub(crate) struct Token {
    pub(crate) text: String,
    /// The line number, starting at 1.
    pub(crate) line: usize,
    /// Number of enclosing pairs of brackets.
    depth: usize,
}

impl Token {}

#[derive(Default)]
pub(crate) struct RustSource {
    pub(crate) tokens: Vec<Token>,
    /// Each line of each comment, including doc comments, with its line number.
    pub(crate) comments: Vec<(usize, String)>,
    /// The byte offset at which the last token ends.
    end_offset: usize,
    /// The line in which the last token ends.
    end_line: usize,
}

impl RustSource {
    /// Splits `text` into tokens and comments. An error message starts with a line number.
    pub(crate) fn lex(text: &str) -> Result<Self, String> {
        let describe = |error: LexError| format!("{}: {error}", error.span().start().line);
        let mut source = Self { end_line: 1, ..Self::default() };
        source.add_stream(text, text.parse().map_err(describe)?, 0);
        source.add_comments(text, text.len());
        Ok(source)
    }

    /// Whether the tokens from index `index` on start with `pattern`.
    pub(crate) fn matches(&self, index: usize, pattern: &[&str]) -> bool {
        let tokens = self.tokens.get(index..index + pattern.len());
        tokens.is_some_and(|tokens| tokens.iter().map(|token| &token.text).eq(pattern))
    }

    /// The token at index `index` and, if it is an opening bracket, all tokens inside the pair.
    pub(crate) fn token_tree(&self, index: usize) -> &[Token] {
        let Some((first, rest)) = self.tokens.get(index..).and_then(<[Token]>::split_first) else {
            return &[];
        };
        let inner_count = rest.iter().take_while(|token| token.depth > first.depth).count();
        &self.tokens[index..=index + inner_count]
    }

    fn add_stream(&mut self, text: &str, stream: TokenStream, depth: usize) {
        for tree in stream {
            // Each query of a span searches the lexer's tables, so there is only this one.
            let range = tree.span().byte_range();
            // The lexer turns a doc comment into an attribute with the comment's span.
            if let [b'/', b'/' | b'*', ..] = &text.as_bytes()[range.start..] {
                continue;
            }
            if let TokenTree::Group(group) = &tree {
                self.add_token(text, range.start..range.start + 1, depth);
                self.add_stream(text, group.stream(), depth + 1);
                self.add_token(text, range.end - 1..range.end, depth);
            } else {
                self.add_token(text, range, depth);
            }
        }
    }

    fn add_token(&mut self, text: &str, range: Range<usize>, depth: usize) {
        let is_adjacent = self.end_offset == range.start;
        // A single byte between two tokens is white space.
        if range.start > self.end_offset + 1 {
            self.add_comments(text, range.start);
        }
        let line = self.end_line + count_newlines(text, self.end_offset..range.start);
        self.end_line = line + count_newlines(text, range.clone());
        self.end_offset = range.end;
        match (self.tokens.last_mut(), &text[range]) {
            (Some(last), ":") if is_adjacent && last.text == ":" => last.text.push(':'),
            (_, token) => {
                self.tokens.push(Token { text: token.to_owned(), line, depth });
            }
        }
    }

    /// Records the comments between the last token and the next. Only comments and white space can
    /// be there.
    fn add_comments(&mut self, text: &str, next_token_offset: usize) {
        for (line, gap) in (self.end_line..).zip(text[self.end_offset..next_token_offset].lines()) {
            let comment = gap.trim().trim_start_matches(['/', '!', '*']).trim();
            if !comment.is_empty() {
                self.comments.push((line, comment.to_owned()));
            }
        }
    }
}

fn count_newlines(text: &str, range: Range<usize>) -> usize {
    let mut count = 0;
    for byte in &text.as_bytes()[range] {
        count += usize::from(*byte == b'\n');
    }
    count
}

#[test]
fn tokens_and_comments_are_separated() {
    let text =
        "//! One é\n/// Two\nconst A: ::b::C = m!(\"// no\", 'a'); // Three\n/* Four\nfive */";
    let source = RustSource::lex(text).expect("the sample is valid");
    let tokens: Vec<&str> = source.tokens.iter().map(|token| token.text.as_str()).collect();
    assert_eq!(tokens.join(" "), "const A : :: b :: C = m ! ( \"// no\" , 'a' ) ;");
    assert!(source.tokens.iter().all(|token| token.line == 3));
    assert_eq!(
        (source.token_tree(9).len(), source.token_tree(10).len(), source.token_tree(99).len()),
        (1, 4, 0)
    );
    let comments: Vec<_> =
        source.comments.iter().map(|(line, comment)| (*line, comment.as_str())).collect();
    assert_eq!(comments, [(1, "One é"), (2, "Two"), (3, "Three"), (4, "Four"), (5, "five */")]);
    let source = RustSource::lex("a(\"é\n\"\n) // One\nb").expect("the sample is valid");
    let lines: Vec<usize> = source.tokens.iter().map(|token| token.line).collect();
    assert_eq!((lines, source.comments), (vec![1, 1, 1, 3, 4], vec![(3, "One".to_owned())]));
    assert!(RustSource::lex("fn broken( {").is_err());
}
