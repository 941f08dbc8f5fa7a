//! Checks the limits of a TOML text before any value is built, and cuts it into entries that parse separately.
//!
//! The parser bounds brackets and dotted keys each alone, so together they overflow the stack. It also takes up to 300 times
//! a text's size in memory. This module uses the parser's own lexer, so both agree on where strings and comments end.

use std::collections::BTreeMap;
use std::ops::Range;

use toml_parser::Source;
use toml_parser::lexer::TokenKind;

/// Counts brackets and the dots of keys and headers together. Our files need six levels.
const DEPTH_MAX: usize = 16;
/// Longest key or value as written. A plan of 32 KiB fits, even with every character escaped.
const WORD_BYTES_MAX: usize = 256 << 10;
/// Keys, values and tables of one entry. An item with 128 disks and all labels has 1,200.
const ENTRY_VALUES_MAX: usize = 10_000;
/// Tokens of one entry, including comments and line ends. The parser keeps 48 bytes for each.
const ENTRY_TOKENS_MAX: usize = 600_000;
/// More than the shortest items that fit into a request.
const ENTRIES_MAX: usize = 100_000;
/// Headers and inline tables of a file. More than the shortest disks that fit into a request.
const TABLES_MAX: usize = 250_000;
/// The same two limits for the configuration of the largest cluster.
const LARGE_ENTRIES_MAX: usize = 250_000;
const LARGE_TABLES_MAX: usize = 2_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OutlineError {
    #[error("keys, tables and arrays may nest at most {DEPTH_MAX} levels deep")]
    Depth,
    #[error("a key or value may have at most {WORD_BYTES_MAX} bytes")]
    Word,
    #[error("this entry has more than {ENTRY_VALUES_MAX} keys and values, or lacks a closing bracket")]
    EntryValues,
    #[error("this entry has more than {ENTRY_TOKENS_MAX} tokens, counting comments and line ends")]
    EntryTokens,
    #[error("a file may have at most {ENTRIES_MAX} entries, or {LARGE_ENTRIES_MAX} if it is above 4 MiB")]
    Entries,
    #[error("a file may have at most {TABLES_MAX} tables, or {LARGE_TABLES_MAX} if it is above 4 MiB")]
    Tables,
    #[error("this closing bracket does not match an opening one")]
    Bracket,
}

/// An error comes with its offset in the text.
type Scanned<T = ()> = Result<T, (usize, OutlineError)>;

/// The parts of a text that parse together.
#[derive(Debug, Default)]
pub(crate) struct Piece {
    ranges: Vec<Range<usize>>,
    values: usize,
    tokens: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Outline {
    /// All before the first header. Each inline entry leaves only `{}` here.
    pub preamble: Piece,
    /// The tables in the preamble's arrays, in order: `item = [{ … }, { … }]`.
    pub inline: Vec<Piece>,
    /// Each `[[kind]]` with its settings and subtables, in order.
    pub sections: Vec<(String, Piece)>,
}

pub(crate) fn outline(text: &str) -> Scanned<Outline> {
    let mut scanner = Scanner {
        is_large: text.len() > crate::config::FILE_BYTES_MAX,
        ..Scanner::default()
    };
    let mut is_line_start = true;
    for token in Source::new(text).lex() {
        let (kind, span) = (token.kind(), token.span().start()..token.span().end());
        if is_line_start && kind == TokenKind::LeftSquareBracket && scanner.open.is_empty() {
            scanner.begin_header(&text[span.start..]);
        }
        if kind != TokenKind::Whitespace {
            is_line_start = kind == TokenKind::Newline;
        }
        scanner.assign(kind, &span)?;
        scanner.nest(kind).map_err(|error| (span.start, error))?;
    }
    Ok(scanner.outline)
}

impl Piece {
    pub(crate) fn text(&self, whole: &str) -> String {
        self.ranges.iter().map(|range| &whole[range.clone()]).collect()
    }

    pub(crate) fn start(&self) -> usize {
        self.offset_in_whole(0)
    }

    /// Maps an offset in [`Self::text`] back.
    pub(crate) fn offset_in_whole(&self, mut offset: usize) -> usize {
        for range in &self.ranges {
            if offset < range.len() {
                return range.start + offset;
            }
            offset -= range.len();
        }
        self.ranges.last().map_or(0, |range| range.end)
    }

    fn extend(&mut self, span: &Range<usize>) -> Scanned {
        match self.ranges.last_mut() {
            Some(last) if last.end == span.start => last.end = span.end,
            _ => self.ranges.push(span.clone()),
        }
        self.tokens += 1;
        if self.tokens > ENTRY_TOKENS_MAX {
            return Err((self.start(), OutlineError::EntryTokens));
        }
        Ok(())
    }

    fn push(&mut self, kind: TokenKind, span: &Range<usize>) -> Scanned {
        use TokenKind as T;
        self.extend(span)?;
        match kind {
            T::Whitespace | T::Comment | T::Newline | T::Eof => {}
            T::Equals | T::Comma | T::RightSquareBracket | T::RightCurlyBracket => {}
            _ if span.len() > WORD_BYTES_MAX => return Err((span.start, OutlineError::Word)),
            _ if self.values == ENTRY_VALUES_MAX => return Err((self.start(), OutlineError::EntryValues)),
            _ => self.values += 1,
        }
        Ok(())
    }
}

struct OpenBracket {
    closer: TokenKind,
    depth: usize,
}

/// The piece that gets the next token.
#[derive(Default, Clone, Copy)]
enum Place {
    #[default]
    Preamble,
    Inline(usize),
    Section(usize),
}

#[derive(Default)]
struct Scanner {
    outline: Outline,
    place: Place,
    /// The last section of each kind. `[item.labels]` belongs to it, even after an entry of another kind.
    latest: BTreeMap<String, usize>,
    open: Vec<OpenBracket>,
    is_in_header: bool,
    header_depth: usize,
    depth: usize,
    tables: usize,
    is_large: bool,
}

impl Scanner {
    /// `rest` starts with the header.
    fn begin_header(&mut self, rest: &str) {
        let source = Source::new(rest.trim_start_matches('['));
        let mut tokens = source.lex().filter(|token| token.kind() != TokenKind::Whitespace);
        let mut kind = String::new();
        if let Some(key) = tokens.next().and_then(|token| source.get(token)) {
            // The parser reports a bad key later.
            key.decode_key(&mut kind, &mut ());
        }
        let is_subtable = tokens.next().is_some_and(|token| token.kind() == TokenKind::Dot);
        let section = match self.latest.get(&kind) {
            Some(latest) if is_subtable => *latest,
            _ => {
                let section = self.outline.sections.len();
                self.latest.insert(kind.clone(), section);
                self.outline.sections.push((kind, Piece::default()));
                section
            }
        };
        self.place = Place::Section(section);
        self.is_in_header = true;
        (self.header_depth, self.depth) = (0, 0);
        self.tables += 1;
    }

    /// Adds a token to its piece.
    fn assign(&mut self, kind: TokenKind, span: &Range<usize>) -> Scanned {
        let outline = &mut self.outline;
        match (self.place, kind, self.open.as_slice()) {
            (Place::Preamble, TokenKind::LeftCurlyBracket, [array])
                if array.closer == TokenKind::RightSquareBracket =>
            {
                let mut entry = Piece::default();
                entry.push(kind, span)?;
                self.place = Place::Inline(outline.inline.len());
                outline.inline.push(entry);
                outline.preamble.extend(span)
            }
            (Place::Inline(entry), TokenKind::RightCurlyBracket, [_, _]) => {
                self.place = Place::Preamble;
                outline.inline[entry].push(kind, span)?;
                outline.preamble.extend(span)
            }
            (Place::Preamble, ..) => outline.preamble.push(kind, span),
            (Place::Inline(entry), ..) => outline.inline[entry].push(kind, span),
            (Place::Section(entry), ..) => outline.sections[entry].1.push(kind, span),
        }
    }

    /// Follows the depth, and checks the limits of the whole text.
    fn nest(&mut self, kind: TokenKind) -> Result<(), OutlineError> {
        match kind {
            TokenKind::Dot => self.depth += 1,
            TokenKind::LeftSquareBracket => self.open_bracket(TokenKind::RightSquareBracket),
            TokenKind::LeftCurlyBracket => {
                self.tables += 1;
                self.open_bracket(TokenKind::RightCurlyBracket);
            }
            TokenKind::RightSquareBracket | TokenKind::RightCurlyBracket => {
                // The parser goes on after errors. It would skip a stray bracket, and nest deeper than we count.
                self.open
                    .pop_if(|open| open.closer == kind)
                    .ok_or(OutlineError::Bracket)?;
                if std::mem::take(&mut self.is_in_header) {
                    self.header_depth = self.depth;
                }
                self.end_value();
            }
            TokenKind::Comma => self.end_value(),
            TokenKind::Newline if self.open.is_empty() => self.end_value(),
            _ => return Ok(()),
        }
        let (entries_max, tables_max) = match self.is_large {
            true => (LARGE_ENTRIES_MAX, LARGE_TABLES_MAX),
            false => (ENTRIES_MAX, TABLES_MAX),
        };
        if self.depth > DEPTH_MAX {
            Err(OutlineError::Depth)
        } else if self.tables > tables_max {
            Err(OutlineError::Tables)
        } else if self.outline.inline.len() + self.outline.sections.len() > entries_max {
            Err(OutlineError::Entries)
        } else {
            Ok(())
        }
    }

    fn open_bracket(&mut self, closer: TokenKind) {
        self.depth += 1;
        let depth = self.depth;
        self.open.push(OpenBracket { closer, depth });
    }

    fn end_value(&mut self) {
        self.depth = self.open.last().map_or(self.header_depth, |open| open.depth);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_refuses_its_text() {
        let tables = format!("[[item]]\ndisks = [{}]\n", "{},".repeat(5000));
        for (text, expected) in [
            (format!("x = {}", "[".repeat(17)), OutlineError::Depth),
            (format!("{}a = 1", "a.".repeat(17)), OutlineError::Depth),
            (format!("x = {}1", "{a.a.a.a.a = ".repeat(4)), OutlineError::Depth),
            (format!("[{0}a]\n{0}a = 1", "a.".repeat(8)), OutlineError::Depth),
            (format!("x = {}", "[}".repeat(99)), OutlineError::Bracket),
            (format!("x = '{}'", "a".repeat(WORD_BYTES_MAX)), OutlineError::Word),
            (
                format!("[[item]]\nx = [{}]", "{a=1},".repeat(4000)),
                OutlineError::EntryValues,
            ),
            ("\n".repeat(ENTRY_TOKENS_MAX + 1), OutlineError::EntryTokens),
            ("[[a]]\n".repeat(ENTRIES_MAX + 1), OutlineError::Entries),
            (
                format!("x = [{}]", "{},".repeat(ENTRIES_MAX + 1)),
                OutlineError::Entries,
            ),
            (tables.repeat(50), OutlineError::Tables),
        ] {
            assert_eq!(outline(&text).err().map(|(_, error)| error), Some(expected));
        }
    }

    #[test]
    fn strings_and_comments_neither_nest_nor_begin_an_entry() {
        let noise = "[{.".repeat(99);
        let text = format!("[[plan]] # {noise}\na = \"\\\"{noise}\"\ntext = '''\n[[step]]\n{noise}'''\n");
        assert_eq!(outline(&text).map(|found| found.sections.len()), Ok(1));
    }

    #[test]
    fn a_request_full_of_the_shortest_items_is_within_the_limits() {
        let item = "[[item]]\nname='abc'\ndisks=[{name='a',path='/a'}]\n";
        let count = crate::config::FILE_BYTES_MAX / item.len();
        assert_eq!(
            outline(&item.repeat(count)).map(|found| found.sections.len()),
            Ok(count)
        );
    }
}
