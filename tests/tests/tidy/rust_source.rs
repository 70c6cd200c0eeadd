//! Rust source as flat lists of tokens and comments.
//!
//! The rules use tokens and not a syntax tree, because they also apply inside macro calls.

use proc_macro2::{LexError, Span, TokenStream, TokenTree};

/// An identifier, a keyword, a literal with its quotes, a bracket, `::` or a punctuation character.
pub(crate) struct Token {
    pub(crate) text: String,
    /// The line number, starting at 1.
    pub(crate) line: usize,
    /// Number of enclosing pairs of brackets.
    depth: usize,
}

impl Token {
    /// Whether this is an identifier or a keyword.
    pub(crate) fn is_word(&self) -> bool {
        self.text.chars().all(|character| character.is_alphanumeric() || character == '_')
    }
}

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
            // The lexer turns a doc comment into an attribute with the comment's span.
            let rest = &text[tree.span().byte_range().start..];
            if rest.starts_with("//") || rest.starts_with("/*") {
                continue;
            }
            if let TokenTree::Group(group) = &tree {
                self.add_token(text, group.span_open(), depth);
                self.add_stream(text, group.stream(), depth + 1);
                self.add_token(text, group.span_close(), depth);
            } else {
                self.add_token(text, tree.span(), depth);
            }
        }
    }

    fn add_token(&mut self, text: &str, span: Span, depth: usize) {
        let range = span.byte_range();
        let is_adjacent = self.end_offset == range.start;
        self.add_comments(text, range.start);
        self.end_offset = range.end;
        self.end_line = span.end().line;
        match (self.tokens.last_mut(), &text[range]) {
            (Some(last), ":") if is_adjacent && last.text == ":" => last.text.push(':'),
            (_, token) => {
                self.tokens.push(Token { text: token.to_owned(), line: span.start().line, depth });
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
    assert!(RustSource::lex("fn broken( {").is_err());
}
