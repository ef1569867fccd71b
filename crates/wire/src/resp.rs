//! The Redis serialization protocol, RESP 2 and 3: reads requests, and writes replies.
//!
//! ```text
//!  *2\r\n  $3\r\nGET\r\n  $1\r\na\r\n      ──►   GET a
//!  $5\r\nhello\r\n                          ◄──   "hello"
//! ```
//!
//! The parser is incremental, and reads no byte twice. It never allocates memory for a length that
//! a client has only declared. An oversized request is skipped and gets an error reply, so the
//! connection stays usable.

use bytes::{Buf as _, Bytes, BytesMut};
use jeton_types::reply::{RedisAnswer, float_text};

/// Maximum total size of a request's arguments. A command of this size fits into the Raft log.
pub const REQUEST_BYTES_MAX: usize = 480 * 1024;
/// Maximum number of arguments in a request, including the command name.
pub const REQUEST_WORDS_MAX: usize = 10_000;
/// Maximum number of arguments that Redis accepts.
const WORDS_MAX: usize = 1_024 * 1_024;
/// Maximum length of the header line of an array or bulk string.
const LINE_BYTES_MAX: usize = 64;
/// Maximum length of an inline command.
pub const INLINE_BYTES_MAX: usize = 64 * 1024;
/// Commands whose arguments are all keys, so that they can be split into batches.
pub const MANY_KEYS: [&str; 5] = ["del", "unlink", "exists", "touch", "mget"];
/// Maximum total size of the arguments of one of the [`MULTI_KEY_COMMANDS`].
const MANY_KEYS_BYTES_MAX: usize = 64 << 20;
/// Maximum length of a bulk string that Redis accepts.
const WORD_BYTES_MAX: usize = 512 * 1024 * 1024;

/// A protocol violation, after which the connection must be closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The array length is missing or too large.
    #[error("Protocol error: invalid multibulk length")]
    Words,
    /// The length of a bulk string is missing or too large.
    #[error("Protocol error: invalid bulk length")]
    Length,
    /// A bulk string doesn't begin with `$`.
    #[error("Protocol error: expected '$', got '{}'", .0.escape_ascii())]
    NoLength(u8),
    /// A bulk string is longer than its declared length.
    #[error("Protocol error: a word is longer than announced")]
    NoEnd,
    /// A line is too long.
    #[error("Protocol error: too big inline request")]
    Line,
    /// An inline command has unbalanced quotes.
    #[error("Protocol error: unbalanced quotes in request")]
    Quotes,
}

/// A request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// The command's name and its arguments.
    Words(Vec<Bytes>),
    /// The name and arguments of a multi-key command that exceeds the normal request limits.
    ManyKeys(Vec<Bytes>),
    /// The request was skipped because it has too many arguments or bytes.
    TooLarge { words: usize, bytes: usize },
}

/// An incremental parser of RESP requests.
#[derive(Debug, Default)]
pub struct Requests {
    words: Vec<Bytes>,
    /// The declared number of arguments of the current request.
    count: usize,
    /// The number of arguments still to be read.
    left: usize,
    /// The unread bytes of the current argument, including CRLF, once its length is known.
    word: Option<usize>,
    /// The total declared size of the arguments so far.
    bytes: usize,
}

impl Requests {
    /// Consumes the next request from `input`. Returns `None` if the request is incomplete.
    ///
    /// # Errors
    /// Returns a [`ProtocolError`] for invalid RESP. The connection must then be closed.
    pub fn next(&mut self, arrived: &mut BytesMut) -> Result<Option<Request>, ProtocolError> {
        loop {
            if self.left == 0 {
                match arrived.first() {
                    None => return Ok(None),
                    Some(b'*') => {}
                    Some(_) => match inline(arrived)? {
                        Some(words) if words.is_empty() => continue,
                        Some(words) if words.len() > REQUEST_WORDS_MAX => {
                            let bytes = words.iter().map(Bytes::len).sum();
                            return Ok(Some(Request::TooLarge { words: words.len(), bytes }));
                        }
                        words => return Ok(words.map(Request::Words)),
                    },
                }
                let Some(line) = line(arrived, LINE_BYTES_MAX)? else { return Ok(None) };
                let count = number(&line[1..]).ok_or(ProtocolError::Words)?;
                // Redis ignores empty requests.
                self.count = usize::try_from(count).unwrap_or_default();
                if self.count > WORDS_MAX {
                    return Err(ProtocolError::Words);
                }
                self.left = self.count;
                self.words = Vec::with_capacity(self.left.min(16));
                self.bytes = 0;
                continue;
            }
            let Some(missing) = self.word else {
                let Some(first) = arrived.first() else { return Ok(None) };
                if *first != b'$' {
                    return Err(ProtocolError::NoLength(*first));
                }
                let Some(line) = line(arrived, LINE_BYTES_MAX)? else { return Ok(None) };
                let len = number(&line[1..]).and_then(|len| usize::try_from(len).ok());
                let len = len.filter(|len| *len <= WORD_BYTES_MAX).ok_or(ProtocolError::Length)?;
                self.bytes += len;
                if self.is_too_large() {
                    self.words = Vec::new();
                }
                self.word = Some(len + 2);
                continue;
            };
            if self.is_too_large() {
                let skipped = missing.min(arrived.len());
                arrived.advance(skipped);
                self.word = Some(missing - skipped);
                if skipped < missing {
                    return Ok(None);
                }
            } else {
                if arrived.len() < missing {
                    return Ok(None);
                }
                let word = arrived.split_to(missing - 2).freeze();
                if !arrived.starts_with(b"\r\n") {
                    return Err(ProtocolError::NoEnd);
                }
                arrived.advance(2);
                self.words.push(word);
            }
            self.word = None;
            self.left -= 1;
            if self.left == 0 {
                return Ok(Some(match (self.is_too_large(), std::mem::take(&mut self.words)) {
                    (true, _) => Request::TooLarge { words: self.count, bytes: self.bytes },
                    (false, words) if self.is_large() => Request::ManyKeys(words),
                    (false, words) => Request::Words(words),
                }));
            }
        }
    }

    /// Returns the approximate memory that the arguments of an incomplete request occupy.
    #[must_use]
    pub fn kept_bytes(&self) -> usize {
        if self.words.is_empty() {
            return 0;
        }
        let arrived = self.bytes - self.word.map_or(0, |missing| missing - 2);
        arrived + self.words.len() * (LINE_BYTES_MAX + size_of::<Bytes>())
    }

    fn is_too_large(&self) -> bool {
        let may_be_large = || match self.words.first() {
            Some(name) => MANY_KEYS.iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes())),
            // The command name has not been read yet.
            None => self.left == self.count && self.bytes <= LINE_BYTES_MAX,
        };
        self.is_large() && (self.bytes > MANY_KEYS_BYTES_MAX || !may_be_large())
    }

    fn is_large(&self) -> bool {
        self.bytes > REQUEST_BYTES_MAX || self.count > REQUEST_WORDS_MAX
    }
}

/// Consumes a line, and returns it without its terminator. Returns `None` if it is incomplete.
fn line(arrived: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, ProtocolError> {
    let Some(end) = arrived.iter().take(bytes_max).position(|byte| *byte == b'\n') else {
        return if arrived.len() < bytes_max { Ok(None) } else { Err(ProtocolError::Line) };
    };
    let line = arrived.split_to(end + 1).freeze();
    let text = line[..end].strip_suffix(b"\r").unwrap_or(&line[..end]).len();
    Ok(Some(line.slice(..text)))
}

/// Consumes an inline command: one line of space-separated arguments.
fn inline(arrived: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
    let Some(line) = line(arrived, INLINE_BYTES_MAX)? else { return Ok(None) };
    let mut words = Vec::new();
    let mut rest = line.trim_ascii();
    while !rest.is_empty() {
        words.push(inline_word(&mut rest).ok_or(ProtocolError::Quotes)?.into());
        rest = rest.trim_ascii_start();
    }
    Ok(Some(words))
}

/// Consumes one argument of an inline command, with quotes and escapes as in `redis-cli`.
fn inline_word(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let mut word = Vec::new();
    let mut quote = None;
    while let Some(&byte) = rest.split_off_first() {
        match (quote, byte) {
            (None, b'"' | b'\'') => quote = Some(byte),
            (None, _) if byte.is_ascii_whitespace() => break,
            (Some(b'"'), b'\\') => word.push(unescape(rest)?),
            (Some(b'\''), b'\\') if rest.starts_with(b"'") => word.push(unescape(rest)?),
            _ if quote == Some(byte) => {
                return rest.first().is_none_or(u8::is_ascii_whitespace).then_some(word);
            }
            _ => word.push(byte),
        }
    }
    quote.is_none().then_some(word)
}

/// Consumes the escape sequence after a backslash, and returns the unescaped byte.
fn unescape(rest: &mut &[u8]) -> Option<u8> {
    let digit = |at: usize| char::from(*rest.get(at)?).to_digit(16);
    let (byte, len) = match (*rest.first()?, digit(1).zip(digit(2))) {
        (b'x', Some((high, low))) => ((high << 4 | low) as u8, 3),
        (other, _) => {
            let named = b"nrtba".iter().position(|letter| *letter == other);
            (named.map_or(other, |nth| b"\n\r\t\x08\x07"[nth]), 1)
        }
    };
    rest.split_off(..len).map(|_| byte)
}

fn number(digits: &[u8]) -> Option<i64> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// The RESP version in which a client receives replies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Version {
    /// RESP 2.
    #[default]
    Two,
    /// RESP 3, which distinguishes maps, sets and numbers.
    Three,
}

impl Version {
    /// Returns the version number.
    #[must_use]
    pub fn number(self) -> i64 {
        if self == Self::Two { 2 } else { 3 }
    }

    /// Appends an encoded reply to `out`.
    pub fn write(self, answer: &RedisAnswer, out: &mut Vec<u8>) {
        let is_three = self == Self::Three;
        match answer {
            RedisAnswer::Ok => out.extend_from_slice(b"+OK\r\n"),
            RedisAnswer::Nil | RedisAnswer::NilList if is_three => out.extend_from_slice(b"_\r\n"),
            RedisAnswer::Nil => out.extend_from_slice(b"$-1\r\n"),
            RedisAnswer::NilList => out.extend_from_slice(b"*-1\r\n"),
            RedisAnswer::Int(number) => head(out, b':', *number),
            RedisAnswer::Text(text) => bulk(out, text),
            RedisAnswer::Word(word) => plain(out, b'+', word),
            RedisAnswer::Error(error) => plain(out, b'-', &error.to_string()),
            RedisAnswer::Float(number) if is_three => plain(out, b',', &float_text(*number)),
            RedisAnswer::Float(number) => bulk(out, float_text(*number).as_bytes()),
            RedisAnswer::List(answers) => self.all(out, b'*', answers),
            RedisAnswer::Set(answers) => self.all(out, if is_three { b'~' } else { b'*' }, answers),
            RedisAnswer::Map(pairs) if is_three => {
                head(out, b'%', pairs.len() as i64);
                self.write_pairs(out, pairs);
            }
            RedisAnswer::Pairs(pairs) if is_three => {
                head(out, b'*', pairs.len() as i64);
                for (one, other) in pairs {
                    head(out, b'*', 2);
                    self.write(one, out);
                    self.write(other, out);
                }
            }
            RedisAnswer::Map(pairs) | RedisAnswer::Pairs(pairs) => {
                head(out, b'*', 2 * pairs.len() as i64);
                self.write_pairs(out, pairs);
            }
        }
    }

    /// Appends an out-of-band push message to `out`.
    pub fn push(self, parts: &[RedisAnswer], out: &mut Vec<u8>) {
        self.all(out, if self == Self::Three { b'>' } else { b'*' }, parts);
    }

    fn all(self, out: &mut Vec<u8>, kind: u8, answers: &[RedisAnswer]) {
        head(out, kind, answers.len() as i64);
        answers.iter().for_each(|answer| self.write(answer, out));
    }

    fn write_pairs(self, out: &mut Vec<u8>, pairs: &[(RedisAnswer, RedisAnswer)]) {
        for (one, other) in pairs {
            self.write(one, out);
            self.write(other, out);
        }
    }
}

fn head(out: &mut Vec<u8>, kind: u8, number: i64) {
    out.push(kind);
    out.extend_from_slice(number.to_string().as_bytes());
    out.extend_from_slice(b"\r\n");
}

fn bulk(out: &mut Vec<u8>, text: &[u8]) {
    head(out, b'$', text.len() as i64);
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

/// Writes one line. Control characters become spaces, so untrusted text can't end the line early.
fn plain(out: &mut Vec<u8>, kind: u8, text: &str) {
    out.push(kind);
    out.extend(text.bytes().map(|byte| if byte.is_ascii_control() { b' ' } else { byte }));
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use jeton_types::command::RedisError;
    use proptest::prelude::*;

    use super::*;

    fn encode(requests: &[Vec<Vec<u8>>]) -> Vec<u8> {
        let mut out = Vec::new();
        for words in requests {
            head(&mut out, b'*', words.len() as i64);
            words.iter().for_each(|word| bulk(&mut out, word));
        }
        out
    }

    /// Feeds `bytes` to the parser in chunks of the given sizes, and returns the parsed requests.
    fn parse(bytes: &[u8], pieces: &[usize]) -> Result<Vec<Request>, ProtocolError> {
        let mut requests = Requests::default();
        let mut arrived = BytesMut::new();
        let mut found = Vec::new();
        let mut rest = bytes;
        let mut pieces = pieces.iter().cycle();
        while !rest.is_empty() {
            let piece = pieces.next().map_or(rest.len(), |piece| (*piece).clamp(1, rest.len()));
            arrived.extend_from_slice(&rest[..piece]);
            rest = &rest[piece..];
            while let Some(request) = requests.next(&mut arrived)? {
                found.push(request);
            }
        }
        Ok(found)
    }

    fn words() -> impl Strategy<Value = Vec<Vec<u8>>> {
        prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 1..6)
    }

    proptest! {
        #[test]
        fn requests_arrive_whole_in_whatever_pieces(
            all in prop::collection::vec(words(), 1..8),
            pieces in prop::collection::vec(1_usize..30, 1..20),
        ) {
            let found = parse(&encode(&all), &pieces).unwrap();
            let sent = all.into_iter().map(|words| {
                Request::Words(words.into_iter().map(Bytes::from).collect())
            });
            prop_assert_eq!(found, sent.collect::<Vec<_>>());
        }

        /// Arbitrary input must not cause a panic, or an allocation for a declared length.
        #[test]
        fn no_input_can_break_the_parser(
            bytes in prop::collection::vec(
                prop_oneof![
                    Just(b'*'), Just(b'$'), Just(b'\r'), Just(b'\n'), b'0'..=b'9', any::<u8>(),
                ],
                0..200,
            ),
            pieces in prop::collection::vec(1_usize..30, 1..20),
            all in prop::collection::vec(words(), 1..4),
            at in any::<prop::sample::Index>(),
        ) {
            let _ = parse(&bytes, &pieces);
            let mut damaged = encode(&all);
            let at = at.index(damaged.len());
            damaged.splice(at..at, bytes);
            let _ = parse(&damaged, &pieces);
        }
    }

    #[test]
    fn what_is_too_large_is_skipped_and_the_next_request_is_read() {
        let large = vec![b'x'; REQUEST_BYTES_MAX];
        let many = vec![b"SET".to_vec(); REQUEST_WORDS_MAX + 1];
        let all = [vec![b"SET".to_vec(), b"a".to_vec(), large], many, vec![b"PING".to_vec()]];
        let found = parse(&encode(&all), &[10_000]).unwrap();
        let large = Request::TooLarge { words: 3, bytes: REQUEST_BYTES_MAX + 4 };
        let many = Request::TooLarge { words: 10_001, bytes: 30_003 };
        let next = Request::Words(vec![Bytes::from_static(b"PING")]);
        assert_eq!(found, [large, many, next]);
        let keys = parse(&encode(&[vec![b"DEL".to_vec(); 20_000]]), &[7, 999]).unwrap();
        assert_eq!(keys, [Request::ManyKeys(vec!["DEL".into(); 20_000])]);
    }

    #[test]
    fn lengths_that_nobody_could_mean_end_the_connection() {
        let error = |text: &str| parse(text.as_bytes(), &[]).unwrap_err();
        assert_eq!(error("*1048577\r\n"), ProtocolError::Words);
        assert_eq!(error("*x\r\n"), ProtocolError::Words);
        assert_eq!(error("*1\r\n$-1\r\n"), ProtocolError::Length);
        assert_eq!(error("*1\r\n$999999999999\r\n"), ProtocolError::Length);
        assert_eq!(error("*1\r\nGET\r\n"), ProtocolError::NoLength(b'G'));
        assert_eq!(error("*1\r\n$3\r\nGETS\r\n"), ProtocolError::NoEnd);
        assert_eq!(error(&"*".repeat(LINE_BYTES_MAX)), ProtocolError::Line);
        let none: Vec<Request> = Vec::new();
        assert_eq!(parse(b"*0\r\n*-1\r\n\r\n", &[]).unwrap(), none);
    }

    #[test]
    fn a_line_by_hand_is_a_request() {
        let found = parse(b"SET a  1\r\nPING\n", &[3]).unwrap();
        let words = |words: &[&'static str]| {
            Request::Words(words.iter().map(|word| Bytes::from_static(word.as_bytes())).collect())
        };
        assert_eq!(found, [words(&["SET", "a", "1"]), words(&["PING"])]);
        let quoted = parse(b"SET \"a \\x41\\n\\\"\" 'it\\'s\\n' \"\"\n", &[]).unwrap();
        assert_eq!(quoted, [words(&["SET", "a A\n\"", "it's\\n", ""])]);
        for open in ["GET \"a\n", "GET 'a'b\n"] {
            assert_eq!(parse(open.as_bytes(), &[]), Err(ProtocolError::Quotes));
        }
    }

    #[test]
    fn both_versions_get_what_they_know() {
        let text = |text: &'static str| RedisAnswer::Text(Bytes::from_static(text.as_bytes()));
        let write = |version: Version, answer: &RedisAnswer| {
            let mut out = Vec::new();
            version.write(answer, &mut out);
            String::from_utf8(out).unwrap()
        };
        let map = RedisAnswer::Map(vec![(text("a"), RedisAnswer::Float(1.5))]);
        let pairs = RedisAnswer::Pairs(vec![(text("a"), RedisAnswer::Float(1.0))]);
        for (answer, two, three) in [
            (RedisAnswer::Ok, "+OK\r\n", "+OK\r\n"),
            (RedisAnswer::Nil, "$-1\r\n", "_\r\n"),
            (RedisAnswer::NilList, "*-1\r\n", "_\r\n"),
            (RedisAnswer::Int(-5), ":-5\r\n", ":-5\r\n"),
            (map, "*2\r\n$1\r\na\r\n$3\r\n1.5\r\n", "%1\r\n$1\r\na\r\n,1.5\r\n"),
            (pairs, "*2\r\n$1\r\na\r\n$1\r\n1\r\n", "*1\r\n*2\r\n$1\r\na\r\n,1\r\n"),
            (RedisAnswer::Set(vec![text("")]), "*1\r\n$0\r\n\r\n", "~1\r\n$0\r\n\r\n"),
            (RedisError::new("ERR a\r\n+OK").into(), "-ERR a  +OK\r\n", "-ERR a  +OK\r\n"),
        ] {
            assert_eq!(write(Version::Two, &answer), two);
            assert_eq!(write(Version::Three, &answer), three);
        }
    }
}
