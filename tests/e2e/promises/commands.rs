//! The command line and the configuration, as the program itself describes them.

use std::process::Command;

use harness::binary;

use crate::Promises;

fn help(path: &[&str], flag: &str) -> String {
    let output = Command::new(binary()).args(path).arg(flag).output().expect("the program starts");
    assert!(output.status.success(), "flotilla {} {flag}: {output:?}", path.join(" "));
    String::from_utf8(output.stdout).expect("help is text")
}

/// Every command with its flags and their values, and every config key.
pub fn all() -> Promises {
    let mut found = Promises::new();
    walk(&mut Vec::new(), &mut found);
    let settings = help(&["server"], "--print-config");
    let keys = settings.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(" = "));
    found.extend(keys.map(|(key, _)| format!("config {key}")));
    found
}

fn walk(path: &mut Vec<String>, found: &mut Promises) {
    let words: Vec<&str> = path.iter().map(String::as_str).collect();
    let (text, name) = (help(&words, "-h"), path.join(" "));
    let mut part = "";
    for line in text.lines() {
        if !line.starts_with(' ') {
            part = line;
            continue;
        }
        // A help line has a name or flags, at least two spaces, and the description.
        let (what, about) = line.trim().split_once("  ").unwrap_or((line.trim(), ""));
        match part {
            "Commands:" if what != "help" => {
                path.push(what.to_owned());
                walk(path, found);
                path.pop();
            }
            "Options:" => found.extend(flags(what, about).map(|flag| format!("command {name} {flag}"))),
            _ => {}
        }
    }
    found.insert(format!("command {name}"));
}

/// The flags that every command has.
const ALWAYS: [&str; 4] = ["-h", "--help", "-V", "--version"];

/// `-o, --output <OUTPUT>` is two flags; those with a choice of values are one more for each.
fn flags<'a>(what: &'a str, about: &'a str) -> impl Iterator<Item = String> + 'a {
    let names = what.split([' ', ',']).filter(|word| word.starts_with('-') && !ALWAYS.contains(word));
    let values =
        about.split_once("[possible values: ").map_or("", |(_, values)| values.split(']').next().unwrap_or(""));
    let long = names.clone().next_back().unwrap_or_default();
    let values = values.split(", ").filter(|value| !value.is_empty()).map(move |value| format!("{long}={value}"));
    names.map(str::to_owned).chain(values)
}
