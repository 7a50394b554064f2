//! Tells a CR that ends a line from one that belongs to a command, as in `tr -d`.

/// Ends every line with LF. In a file that has an LF, a lone CR within quotes is no line end.
pub(super) fn with_line_feeds(file: &[u8]) -> Vec<u8> {
    let has_line_feeds = file.contains(&b'\n');
    let mut text = Vec::with_capacity(file.len());
    let mut place = Place::BetweenWords;
    for (at, &byte) in file.iter().enumerate() {
        let byte = match byte {
            b'\r' if file.get(at + 1) == Some(&b'\n') => continue,
            b'\r' if !(has_line_feeds && is_within_quotes(place, &file[at + 1..])) => b'\n',
            _ => byte,
        };
        place = place.after(byte);
        text.push(byte);
    }
    text
}

/// Whether a quote is open at this place, and closes before the next LF in the `rest` of the file.
fn is_within_quotes(place: Place, rest: &[u8]) -> bool {
    let Place::Quoted(quote) = place else { return false };
    rest.iter().take_while(|byte| **byte != b'\n').any(|byte| *byte == quote)
}

/// Where a shell is in a line.
#[derive(Clone, Copy)]
enum Place {
    BetweenWords,
    InWord,
    /// After a backslash, possibly within these quotes.
    Escaped(Option<u8>),
    Quoted(u8),
    InComment,
}

impl Place {
    fn after(self, byte: u8) -> Self {
        match (self, byte) {
            (_, b'\n') => Self::BetweenWords,
            (Self::InComment, _) | (Self::BetweenWords, b'#') => Self::InComment,
            (Self::Escaped(quote), _) => quote.map_or(Self::InWord, Self::Quoted),
            (Self::Quoted(b'"'), b'\\') => Self::Escaped(Some(b'"')),
            (Self::Quoted(quote), _) if byte == quote => Self::InWord,
            (Self::Quoted(_), _) => self,
            (_, b'\\') => Self::Escaped(None),
            (_, b'\'' | b'"') => Self::Quoted(byte),
            (_, b' ' | b'\t') => Self::BetweenWords,
            _ => Self::InWord,
        }
    }
}
