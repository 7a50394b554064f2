//! The ways in which editors and shells save a text file.

/// A text whose lines end with LF, in each encoding and with each kind of line end. Each comes with its description.
pub fn as_editors_save(text: &str) -> Vec<(String, Vec<u8>)> {
    let line_ends = [
        ("LF", text.to_owned()),
        ("CRLF", text.replace('\n', "\r\n")),
        ("CR", text.replace('\n', "\r")),
        ("one CR among LFs", text.replacen('\n', "\r", 1)),
        ("no last line end", text.trim_end().to_owned()),
    ];
    let mut files = Vec::new();
    for (line_end, text) in line_ends {
        let marked = format!("\u{feff}{text}");
        let encodings = [
            ("UTF-8", text.into_bytes()),
            ("UTF-16LE", marked.encode_utf16().flat_map(u16::to_le_bytes).collect()),
            ("UTF-16BE", marked.encode_utf16().flat_map(u16::to_be_bytes).collect()),
            ("UTF-8 with a byte order mark", marked.into_bytes()),
        ];
        files.extend(encodings.map(|(encoding, bytes)| (format!("{encoding}, {line_end}"), bytes)));
    }
    files
}
