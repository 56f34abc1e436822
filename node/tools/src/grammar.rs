//! What holds for all commands alike: synonyms, options before the noun, examples in the help, usage lines.
//! A new command only names its own examples, as `after_help`; a test parses them.

use std::ffi::OsString;
use std::ops::Range;

use clap::error::{ContextKind, ContextValue};
use clap::{ArgMatches, Command};

use crate::{output, terminal};

/// Verbs that mean the same. A word that a noun uses for something else keeps that meaning.
const VERBS: [&[&str]; 4] =
    [&["ls", "list"], &["rm", "delete"], &["describe", "status", "show", "info"], &["create", "add", "declare"]];
const WAIT: [&str; 2] = ["wait", "watch"];
/// The options that may stand before the noun, with their ids. Each takes a value.
const SHARED: [(&str, &str); 11] = [
    ("--admin", "admin"),
    ("--bootstrap", "bootstrap"),
    ("-b", "bootstrap"),
    ("--output", "output"),
    ("-o", "output"),
    ("--vhost", "vhost"),
    ("--user", "user"),
    ("--password-file", "password_file"),
    ("--ca", "ca"),
    ("--cert", "cert"),
    ("--token-file", "token_file"),
];
/// The help of a noun shows an example of each of its first verbs.
const EXAMPLES_SHOWN: usize = 4;

/// Adds synonyms to `command` and all commands below it, and examples to those that have verbs.
pub fn extend(command: Command) -> Command {
    let verbs = command.get_subcommands().flat_map(|verb| verb.get_all_aliases().chain([verb.get_name()]));
    let verbs: Vec<String> = verbs.map(str::to_owned).collect();
    let flags =
        command.get_arguments().flat_map(|flag| flag.get_all_aliases().into_iter().flatten().chain(flag.get_long()));
    let flags: Vec<String> = flags.map(str::to_owned).collect();
    let command = command.mut_args(|flag| {
        let synonyms = synonyms(&[&WAIT], flag.get_long().unwrap_or_default(), &flags);
        flag.aliases(synonyms)
    });
    with_examples(command.mut_subcommands(|verb| {
        let synonyms = synonyms(&VERBS, verb.get_name(), &verbs);
        extend(verb.aliases(synonyms))
    }))
}

fn with_examples(command: Command) -> Command {
    let first_example = |verb: &Command| {
        let help = verb.get_after_help()?.to_string();
        Some(format!("\n{}", help.split_once("Examples:\n")?.1.lines().next()?))
    };
    let examples: String = command.get_subcommands().filter_map(first_example).take(EXAMPLES_SHOWN).collect();
    if examples.is_empty() || command.get_after_help().is_some() {
        return command;
    }
    command.after_help(format!("Examples:{examples}"))
}

fn synonyms(sets: &[&[&'static str]], word: &str, taken: &[String]) -> Vec<&'static str> {
    let all = sets.iter().filter(|set| set.contains(&word)).flat_map(|set| set.iter().copied());
    all.filter(|synonym| !taken.iter().any(|word| word == synonym)).collect()
}

/// The ids and positions of the shared options that begin at word `at`, and the position of the next word.
fn shared_options(words: &[OsString], mut at: usize) -> (Vec<(&'static str, Range<usize>)>, usize) {
    let mut options = Vec::new();
    while let Some(word) = words.get(at).and_then(|word| word.to_str())
        && let Some((flag, id)) = SHARED.into_iter().find(|(flag, _)| word.starts_with(flag))
    {
        let end = at + if word == flag { 2 } else { 1 };
        options.push((id, at..end));
        at = end;
    }
    (options, at)
}

/// Moves shared options from before the noun to after it, where clap expects them.
pub fn noun_first(root: &Command, words: Vec<OsString>) -> Vec<OsString> {
    let (mut leading, at) = shared_options(&words, 1);
    let Some(noun) = words.get(at) else { return words };
    let takes =
        |id: &str| root.find_subcommand(noun).is_some_and(|noun| noun.get_arguments().any(|flag| flag.get_id() == id));
    // A shell alias gives both addresses to every noun. An address that is the only one is never dropped:
    // the command would go to another cluster than the user named.
    let is_address = |id: &str| matches!(id, "admin" | "bootstrap");
    if leading.iter().any(|(id, _)| is_address(id) && takes(id)) {
        leading.retain(|(id, _)| !is_address(id) || takes(id));
    }
    let options = leading.into_iter().flat_map(|(_, place)| &words[place]);
    [&words[0], noun].into_iter().chain(options).chain(&words[at + 1..]).cloned().collect()
}

/// Repeats after `consume` each `-o` that precedes it. That verb takes several, and clap drops the values before a verb
/// if another follows the verb.
fn outputs_together(words: Vec<OsString>) -> Vec<OsString> {
    let (leading, verb) = shared_options(&words, 2);
    if words.get(verb).is_none_or(|verb| verb != "consume") {
        return words;
    }
    let outputs = leading.into_iter().filter(|(id, _)| *id == "output").flat_map(|(_, place)| &words[place]);
    words[..=verb].iter().chain(outputs).chain(&words[verb + 1..]).cloned().collect()
}

/// Reads a command line; the first word is the program.
pub fn parse(mut root: Command, words: Vec<OsString>) -> Result<ArgMatches, clap::Error> {
    let words = outputs_together(noun_first(&root, words));
    root.try_get_matches_from_mut(&words).map_err(|mut error| {
        root.build();
        let command = words.iter().fold(&root, |command, word| command.find_subcommand(word).unwrap_or(command));
        // clap's own line lists what the environment set as if the user had to type it.
        if error.get(ContextKind::Usage).is_some() {
            error.insert(ContextKind::Usage, ContextValue::StyledStr(command.clone().render_usage()));
        }
        if let Some(tip) = address_tip(command, &error) {
            error.remove(ContextKind::SuggestedArg);
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        }
        error
    })
}

/// What to say to a user who gave a command the address of the other port.
fn address_tip(command: &Command, error: &clap::Error) -> Option<&'static str> {
    let takes = |id: &str| command.get_arguments().any(|flag| flag.get_id() == id);
    match error.get(ContextKind::InvalidArg)?.to_string().as_str() {
        "--admin" if takes("bootstrap") => Some("this command uses the Kafka port: --bootstrap HOST:9092"),
        "--bootstrap" | "-b" if takes("admin") => Some("this command uses the admin port: --admin HOST:9640"),
        _ => None,
    }
}

/// Prints the help, wrapped to the window, or the mistake, and ends the process.
pub fn exit(error: &clap::Error) -> ! {
    let text = error.to_string();
    if error.use_stderr() || terminal::fits(&text, terminal::width()) {
        error.exit();
    }
    let written = output::write(terminal::wrap(&text, terminal::width()).as_bytes());
    std::process::exit(written.is_err().into())
}
