//! Replaces the calls of accessors with their expressions.
//!
//! Redis runs every definition on every call of a script, and in Lua a call costs more than most accessors do. Inlining lets
//! the owner of a layout name its parts at no cost.
//!
//! An *accessor* is an unindented line `local function NAME(PARAMETERS) return EXPRESSION end`, whose expression has one value
//! and names only its parameters and [`KNOWN_WORDS`]. So it changes nothing, and means the same everywhere. A call is replaced
//! only if each argument is a name, a field or a number, which can be read twice or not at all.

/// The keywords and libraries that an accessor may use. No script may give these names another meaning.
const KNOWN_WORDS: [&str; 10] =
    ["and", "or", "not", "nil", "true", "false", "type", "string", "math", "cmsgpack"];

/// Returns the same lines, with the calls of accessors replaced. The definitions stay, for any other uses.
pub(crate) fn inline_accessors(lines: &[&str]) -> Vec<String> {
    let mut accessors = Vec::new();
    let mut inlined = Vec::new();
    for line in lines {
        let line = inline_calls(line, &accessors);
        accessors.extend(Accessor::parse(&line));
        inlined.push(line);
    }
    inlined
}

fn inline_calls(line: &str, accessors: &[Accessor]) -> String {
    let mut inlined = String::new();
    let mut rest = line;
    while let Some(token) = first_token(rest) {
        rest = &rest[token.len()..];
        let is_call = rest.starts_with('(') && !inlined.ends_with("function ") && !inlined.ends_with(':');
        let accessor = if is_call { accessors.iter().find(|accessor| accessor.name == token) } else { None };
        match accessor.and_then(|accessor| accessor.expand(rest)) {
            Some((expansion, after_call)) => {
                inlined.push_str(&expansion);
                rest = after_call;
            }
            None => inlined.push_str(token),
        }
    }
    inlined
}

struct Accessor {
    name: String,
    parameters: Vec<String>,
    /// In parentheses if it has an operator.
    expression: String,
}

impl Accessor {
    /// `None` if this line does not define an accessor.
    fn parse(line: &str) -> Option<Self> {
        let (name, rest) = line.strip_prefix("local function ")?.split_once('(')?;
        let (parameters, expression) = rest.strip_suffix(" end")?.split_once(") return ")?;
        let parameters: Vec<_> = parameters.split(", ").map(str::to_owned).collect();
        if !parameters.iter().all(|parameter| is_path(parameter)) {
            return None;
        }

        let mut depth = 0;
        let mut has_operator = false;
        for token in tokens(expression) {
            match token {
                "(" | "[" => depth += 1,
                ")" | "]" => depth -= 1,
                // Several values, a table's keys and a method's name would each need a rule of their own.
                "," if depth == 0 => return None,
                "{" | ":" => return None,
                _ if !is_known(token, &parameters) => return None,
                _ => has_operator |= depth == 0 && !is_path(token),
            }
        }
        // A plain call gets no parentheses, since they would drop all its results but the first.
        let expression = if has_operator { format!("({expression})") } else { expression.to_owned() };
        Some(Self { name: name.to_owned(), parameters, expression })
    }

    /// Takes the text after the accessor's name. Returns what replaces the call, and the text after the call. `None` if the
    /// text starts with no call that can be replaced.
    fn expand<'a>(&self, text: &'a str) -> Option<(String, &'a str)> {
        let (arguments, after_call) = text.strip_prefix('(')?.split_once(')')?;
        let arguments: Vec<_> = arguments.split(", ").collect();
        if arguments.len() != self.parameters.len() || !arguments.iter().all(|argument| is_path(argument)) {
            return None;
        }

        let mut expansion = String::new();
        for token in tokens(&self.expression) {
            match self.parameters.iter().position(|parameter| parameter == root_of(token)) {
                Some(at) => expansion.push_str(&token.replacen(root_of(token), arguments[at], 1)),
                None => expansion.push_str(token),
            }
        }
        Some((expansion, after_call))
    }
}

/// Whether an accessor with these parameters may have this token.
fn is_known(token: &str, parameters: &[String]) -> bool {
    if !token.starts_with(is_in_path) || token == ".." {
        return true;
    }
    let root = root_of(token);
    let is_number = root.parse::<u64>().is_ok();
    let is_parameter = parameters.iter().any(|parameter| parameter == root);
    is_path(token) && (is_number || is_parameter || KNOWN_WORDS.contains(&root))
}

/// Whether this is a name, a name with fields such as `swap.lane`, or a number.
fn is_path(text: &str) -> bool {
    text.chars().all(is_in_path) && text.split('.').all(|part| !part.is_empty())
}

fn is_in_path(next: char) -> bool {
    next.is_alphanumeric() || next == '_' || next == '.'
}

/// The name with which a path starts.
fn root_of(path: &str) -> &str {
    path.split_once('.').map_or(path, |(root, _)| root)
}

fn tokens(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let token = first_token(text)?;
        text = &text[token.len()..];
        Some(token)
    })
}

/// The string, path or single character with which this text starts.
fn first_token(text: &str) -> Option<&str> {
    let first = text.chars().next()?;
    let length = match first {
        '\'' | '"' => length_of_string(text, first),
        _ if is_in_path(first) => text.find(|next| !is_in_path(next)).unwrap_or(text.len()),
        _ => first.len_utf8(),
    };
    Some(&text[..length])
}

/// The length of the string with which this text starts, with both its quotes.
fn length_of_string(text: &str, quote: char) -> usize {
    let mut is_escaped = false;
    for (at, next) in text.char_indices().skip(1) {
        if next == quote && !is_escaped {
            return at + 1;
        }
        is_escaped = next == '\\' && !is_escaped;
    }
    text.len()
}
