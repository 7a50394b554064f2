# The tests before 0.1.1 expect scripts to arrive as EVAL. These edits make them count, forbid and hold EVALSHA as well.

/fn calls(&mut self, command: &str)/a\
if command == "eval" {\
    let info = self.command(&["INFO", "all"]);\
    let count = |name| info.text().split(name).nth(1).and_then(|it| it.split([',', '\\r']).next()?.parse::<u64>().ok()).unwrap_or(0);\
    return count("cmdstat_eval:calls=") + count("cmdstat_evalsha:calls=") - count("errorstat_NOSCRIPT:count=");\
}

s/"default", "\([-+]\)eval"/"default", "\1@scripting"/
s/traffic().held > 1000/traffic().held > 200/
