//! Replaces the calls of accessors with their expressions.
//!
//! Redis runs every definition on every call of a script, and in Lua a call costs more than most accessors do. Inlining lets
//! the owner of a layout name its parts at no cost.
//!
//! An *accessor* is an unindented line `local function NAME(PARAMETERS) return EXPRESSION end`, whose expression has one value
//! and names only its parameters, [`KEYWORDS`] and [`LIBRARIES`]. So it means the same everywhere. A call is replaced only if
//! each argument is a name, a field or a number, since the expression may evaluate it twice or not at all.
//!
//! Those names must keep their meaning. The build refuses a second function with an accessor's name, and a library's name that
//! is neither called nor followed by a field, even as a table's key or in a trailing comment. A variable that shadows an
//! accessor fails `luacheck`.

const KEYWORDS: [&str; 6] = ["and", "or", "not", "nil", "true", "false"];
const LIBRARIES: [&str; 4] = ["type", "string", "math", "cmsgpack"];

/// Returns the same lines, with the calls of accessors replaced. The definitions stay, for any other uses.
pub(crate) fn inline_accessors(lines: &[&str]) -> Result<Vec<String>, String> {
    let mut accessors = Vec::new();
    let mut inlined = Vec::new();
    for line in lines {
        if let Some(name) = redefined_name(line, &accessors) {
            return Err(format!(
                "`{name}` must keep its meaning, but may get another in: {}",
                line.trim_start()
            ));
        }
        let line = inline_calls(line, &accessors);
        accessors.extend(Accessor::parse(&line));
        inlined.push(line);
    }
    Ok(inlined)
}

/// The name of the accessor or library to which this line may give another meaning.
fn redefined_name<'a>(line: &'a str, accessors: &[Accessor]) -> Option<&'a str> {
    let function = line.split_once("function ").and_then(|(_, rest)| first_token(rest));
    let is_accessor = |name: &str| accessors.iter().any(|accessor| accessor.name == name);
    if let Some(name) = function.filter(|name| is_accessor(name) || LIBRARIES.contains(name)) {
        return Some(name);
    }

    // A proper use of a library is a call, or one token such as `string.find`.
    LIBRARIES.into_iter().filter(|library| line.contains(library)).find(|library| {
        let next_tokens = tokens(line).skip(1).chain([""]);
        tokens(line).zip(next_tokens).any(|(token, next)| token == *library && next != "(")
    })
}

fn inline_calls(line: &str, accessors: &[Accessor]) -> String {
    let mut inlined = String::new();
    let mut rest = line;
    while let Some(token) = first_token(rest) {
        rest = &rest[token.len()..];
        let is_call = rest.starts_with('(') && !inlined.ends_with(':');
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
    /// In parentheses if it has an operator outside all brackets.
    expression: String,
}

impl Accessor {
    /// `None` if this line does not define an accessor.
    fn parse(line: &str) -> Option<Self> {
        let (name, rest) = line.strip_prefix("local function ")?.split_once('(')?;
        let (parameters, expression) = rest.strip_suffix(" end")?.split_once(") return ")?;
        let parameters: Vec<_> = parameters.split(", ").map(str::to_owned).collect();
        if !parameters.iter().all(|parameter| is_name_or_number(parameter)) {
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
                _ if !is_allowed_in_accessor(token, &parameters) => return None,
                _ => has_operator |= depth == 0 && !is_name_or_number(token),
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
        if arguments.len() != self.parameters.len()
            || !arguments.iter().all(|argument| is_name_or_number(argument))
        {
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
fn is_allowed_in_accessor(token: &str, parameters: &[String]) -> bool {
    if !token.starts_with(is_name_char) || token == ".." {
        return true;
    }
    let root = root_of(token);
    let is_number = root.parse::<u64>().is_ok();
    let is_parameter = parameters.iter().any(|parameter| parameter == root);
    is_name_or_number(token)
        && (is_number || is_parameter || KEYWORDS.contains(&root) || LIBRARIES.contains(&root))
}

/// Whether this is a name, a name with fields such as `swap.lane`, or a number.
fn is_name_or_number(text: &str) -> bool {
    text.chars().all(is_name_char) && text.split('.').all(|part| !part.is_empty())
}

fn is_name_char(next: char) -> bool {
    next.is_alphanumeric() || next == '_' || next == '.'
}

/// A name without its fields.
fn root_of(name: &str) -> &str {
    name.split_once('.').map_or(name, |(root, _)| root)
}

fn tokens(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let token = first_token(text)?;
        text = &text[token.len()..];
        Some(token)
    })
}

/// The string, name, number or single character with which this text starts.
fn first_token(text: &str) -> Option<&str> {
    let first = text.chars().next()?;
    let length = match first {
        '\'' | '"' => length_of_string(text, first),
        _ if is_name_char(first) => text.find(|next| !is_name_char(next)).unwrap_or(text.len()),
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
