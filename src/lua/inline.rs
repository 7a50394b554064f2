//! Replaces the calls of accessors with their expressions.
//!
//! Redis runs every definition on every call of a script, and in Lua a call costs more than most accessors do. Inlining lets
//! the owner of a layout name its parts at no cost.
//!
//! An *accessor* is an unindented line `local function NAME(PARAMETERS) return EXPRESSION end`, whose expression has one value
//! and names only its parameters, [`KEYWORDS`] and [`LIBRARIES`]. So it means the same everywhere. A call is replaced only if
//! each argument is a name, a field or a number, since the expression may evaluate it twice or not at all.
//!
//! Those names must keep their meaning. So a script may only call an accessor, and only call a library or use its fields. The build
//! refuses any other use of these names, even as a table's key.

use super::tokens::{first_token, is_name_char, is_string, tokens};

const KEYWORDS: [&str; 6] = ["and", "or", "not", "nil", "true", "false"];
const LIBRARIES: [&str; 4] = ["type", "string", "math", "cmsgpack"];
/// The tokens of Lua's operators. Each operator has exactly one result.
const OPERATORS: [&str; 15] =
    ["and", "or", "not", "..", "+", "-", "*", "/", "%", "^", "#", "<", ">", "=", "~"];

/// The accessors that a script has defined so far.
#[derive(Default)]
pub(crate) struct Inliner {
    accessors: Vec<Accessor>,
}

impl Inliner {
    /// Takes a script's next line, which has no comment. Returns it with the calls of accessors replaced.
    pub(crate) fn inline(&mut self, line: &str) -> Result<String, String> {
        if let Some(name) = self.misused_name(line) {
            return Err(format!("`{name}` must keep its meaning, so it may only be called"));
        }
        let line = inline_calls(line, &self.accessors);
        self.accessors.extend(Accessor::parse(&line));
        Ok(line)
    }

    /// The name of an accessor or a library that this line uses other than in a call. One with a field is another token.
    fn misused_name<'a>(&self, line: &'a str) -> Option<&'a str> {
        let is_reserved = |name: &str| {
            LIBRARIES.contains(&name) || self.accessors.iter().any(|accessor| accessor.name == name)
        };
        let mut tokens = tokens(line).filter(|token| !token.trim().is_empty()).peekable();
        let mut previous = "";
        while let Some(token) = tokens.next() {
            let is_called = tokens.peek() == Some(&"(") && previous != "function";
            if !is_called && is_reserved(token) {
                return Some(token);
            }
            previous = token;
        }
        None
    }
}

fn inline_calls(line: &str, accessors: &[Accessor]) -> String {
    let mut inlined = String::new();
    let mut rest = line;
    while let Some(token) = first_token(rest) {
        rest = &rest[token.len()..];
        let is_call = rest.starts_with('(') && !inlined.trim_end().ends_with(':');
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

        let expression = expression.trim();
        let mut depth = 0;
        let mut has_operator = false;
        let mut has_string = false;
        for token in tokens(expression) {
            match token {
                "(" | "[" => depth += 1,
                ")" | "]" => depth -= 1,
                " " => {}
                "," if depth > 0 => {}
                _ if OPERATORS.contains(&token) => has_operator |= depth == 0,
                _ if is_string(token) => has_string |= depth == 0,
                _ if is_allowed_name(token, &parameters) => {}
                // Several values, a table's keys and a method's name would each need a rule of their own.
                _ => return None,
            }
        }
        // Without an operator, a string is a constant or the argument of a call. Only the former may get parentheses.
        if has_string && !has_operator {
            return None;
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

/// Whether this token is a name or a number that an accessor with these parameters may use.
fn is_allowed_name(token: &str, parameters: &[String]) -> bool {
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

/// A name without its fields.
fn root_of(name: &str) -> &str {
    name.split_once('.').map_or(name, |(root, _)| root)
}
