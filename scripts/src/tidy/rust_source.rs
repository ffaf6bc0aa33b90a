//! Separates code, comments and literals of a Rust file, so that a check for an identifier ignores
//! text about it. Also finds the inline tests.

use std::ops::{Range, RangeInclusive};

use proc_macro2::{Delimiter, LexError, TokenStream, TokenTree};

/// A tokenized Rust file.
#[derive(Default)]
pub(crate) struct RustSource {
    /// The tokens, with one blank for each literal and for each gap between two tokens.
    code: String,
    /// Line of each word, and its position in `code`.
    words: Vec<(usize, Range<usize>)>,
    pub(crate) comments: Vec<Comment>,
    /// Lines of each `#[cfg(test)] mod … { … }`, from the attribute to the closing brace.
    tests: Vec<RangeInclusive<usize>>,
}

/// A line of a comment.
pub(crate) struct Comment {
    /// Starts at 1.
    pub(crate) line: usize,
    pub(crate) text: String,
}

/// An identifier or keyword.
pub(crate) struct Word<'a> {
    /// Starts at 1.
    pub(crate) line: usize,
    pub(crate) text: &'a str,
    /// The code after it, including blanks.
    pub(crate) after: &'a str,
}

impl RustSource {
    pub(crate) fn parse(text: &str) -> Result<Self, LexError> {
        let mut reader = Reader { text, position: 0, line: 1, source: Self::default() };
        reader.read(text.parse()?);
        reader.skip_to(text.len());
        Ok(reader.source)
    }

    /// True if this line (starting at 1) is in an inline test module.
    pub(crate) fn is_test_line(&self, line: usize) -> bool {
        self.tests.iter().any(|lines| lines.contains(&line))
    }

    /// All identifiers and keywords in the code, in order.
    pub(crate) fn words(&self) -> impl Iterator<Item = Word<'_>> {
        self.words.iter().map(|(line, range)| Word {
            line: *line,
            text: &self.code[range.clone()],
            after: &self.code[range.end..],
        })
    }
}

/// Walks through the tokens. The text between two tokens is white space and comments.
struct Reader<'a> {
    text: &'a str,
    /// Byte offset and line of the end of the last token.
    position: usize,
    line: usize,
    source: RustSource,
}

impl Reader<'_> {
    fn read(&mut self, tokens: TokenStream) {
        // Line of the `#[cfg(test)]` of the current item, and whether the item is a module.
        let (mut test_line, mut is_module) = (None, false);
        for token in tokens {
            let span = token.span().byte_range();
            let text = &self.text[span.clone()];
            match token {
                // The tokenizer turns a doc comment into the tokens of an attribute.
                _ if text.starts_with("//") || text.starts_with("/*") => {}
                TokenTree::Group(group) => {
                    self.push(span.start..span.start + 1);
                    self.read(group.stream());
                    self.push(span.end - 1..span.end);
                    if text == "[cfg(test)]" {
                        (test_line, is_module) = (Some(self.line), false);
                    } else if group.delimiter() == Delimiter::Brace {
                        let first = test_line.take().filter(|_| is_module);
                        self.source.tests.extend(first.map(|first| first..=self.line));
                    }
                }
                TokenTree::Ident(_) => {
                    self.push(span);
                    let end = self.source.code.len();
                    self.source.words.push((self.line, end - text.len()..end));
                    is_module |= text == "mod";
                }
                TokenTree::Punct(_) => {
                    self.push(span);
                    test_line = test_line.filter(|_| text != ";");
                }
                TokenTree::Literal(_) => {
                    self.skip_to(span.start);
                    self.source.code.push(' ');
                    self.position = span.end;
                    self.line += text.matches('\n').count();
                }
            }
        }
    }

    fn push(&mut self, token: Range<usize>) {
        self.skip_to(token.start);
        self.position = token.end;
        self.source.code.push_str(&self.text[token]);
    }

    fn skip_to(&mut self, end: usize) {
        if self.position == end {
            return;
        }
        self.source.code.push(' ');
        for (line, text) in (self.line..).zip(self.text[self.position..end].split('\n')) {
            self.line = line;
            if !text.trim_ascii().is_empty() {
                self.source.comments.push(Comment { line, text: text.to_owned() });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        RustSource::parse(text).unwrap().words().map(|word| word.text.to_owned()).collect()
    }

    #[test]
    fn literals_and_comments_contain_no_words() {
        assert_eq!(words(r#"let a = "b \" c"; // d"#), ["let", "a"]);
        assert_eq!(words("/* a /* b */ c */ /// e\nd"), ["d"]);
        assert_eq!(words("x(r#\"a \" b\"#, br\"c\", b\"d\", c\"e\") y"), ["x", "y"]);
        assert_eq!(words(r"a('\'', 'b', '\u{41}', b'c') d"), ["a", "d"]);
    }

    #[test]
    fn comments_know_their_lines() {
        let source =
            RustSource::parse("//! one\nfn f() {} // two\n/** three\nfour */\n//// five").unwrap();
        let lines: Vec<_> = source.comments.iter().map(|comment| comment.line).collect();
        assert_eq!(lines, [1, 2, 3, 4, 5]);
    }

    #[test]
    fn inline_tests_end_at_their_brace() {
        let text =
            "fn a() {}\n#[cfg(test)]\n#[allow(x)]\nmod tests {\n fn b() { \"}\"; }\n}\nfn c() {}\n";
        let source = RustSource::parse(text).unwrap();
        let lines: Vec<_> = (1..=7).filter(|line| source.is_test_line(*line)).collect();
        assert_eq!(lines, [2, 3, 4, 5, 6]);
    }

    #[test]
    fn a_test_module_in_another_file_has_no_lines_here() {
        let source = RustSource::parse("#[cfg(test)]\nmod tests;\nfn a() {}\n").unwrap();
        assert!((1..=3).all(|line| !source.is_test_line(line)));
    }
}
