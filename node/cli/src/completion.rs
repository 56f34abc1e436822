//! `flotilla completion`: clap's script for a shell, and a hook by which bash, zsh and fish complete the names in a
//! cluster. Names come from `flotilla NOUN ls`, with the addresses on the line. A cluster that does not answer gives
//! none, silently.

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use clap::Command;
use clap_complete::Shell;
use node_tools::{grammar, output};
use serde_json::Value;

/// The first argument by which the hooks call the program; the words before the cursor follow.
pub const HOOK: &str = "--complete";
/// The user waits at the prompt meanwhile.
const DEADLINE: Duration = Duration::from_secs(3);

// Names come from clients, so no hook lets the shell expand them.
// Bash's own words are split at the colon of `host:port`.
const BASH: &str = r#"
_flotilla_names() {
    local line=${COMP_LINE:0:COMP_POINT} words name
    local typed=${line##* }
    read -ra words <<< "${line% *}"
    COMPREPLY=()
    [[ $typed == -* ]] || while IFS= read -r name; do
        printf -v name %q "$name"
        [[ $name == "$typed"* ]] && COMPREPLY+=("${name:${#typed}-${#2}}")
    done < <("$1" --complete "${words[@]:1}" 2>/dev/null)
    (( ${#COMPREPLY[@]} )) || _flotilla "$@"
}
complete -F _flotilla_names -o bashdefault -o default flotilla
"#;
const ZSH: &str = r#"
_flotilla_names() {
    compadd -- ${(f)"$($words[1] --complete ${(Q)words[2,CURRENT-1]} 2>/dev/null)"} || _flotilla "$@"
}
compdef _flotilla_names flotilla
"#;
const FISH: &str = "complete -c flotilla -a '(flotilla --complete (commandline -opc)[2..] 2>/dev/null)'\n";

/// Prints the script.
pub fn script(mut root: Command, shell: Shell) -> anyhow::Result<ExitCode> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut root, "flotilla", &mut script);
    let hook = match shell {
        Shell::Bash => BASH,
        Shell::Zsh => ZSH,
        Shell::Fish => FISH,
        _ => "",
    };
    output::write(&[&script, hook.as_bytes()].concat())?;
    Ok(ExitCode::SUCCESS)
}

/// Prints what may follow `words`, one a line.
pub async fn candidates(mut root: Command, words: Vec<OsString>) -> anyhow::Result<ExitCode> {
    let words = grammar::noun_first(&root, words);
    root.build();
    let cursor = Cursor::after(&root, &words[1..]);
    let found = match cursor.listing() {
        Some((command, field)) => names(command, field, &cursor.options).await?,
        None => cursor.values,
    };
    let lines = found.iter().filter(|name| !name.is_empty() && output::escape::line(name) == **name);
    output::write(lines.map(|name| format!("{name}\n")).collect::<String>().as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// The place on a command line at which the user asks for completion.
#[derive(Default)]
struct Cursor<'a> {
    /// The noun and its verbs.
    path: Vec<&'a str>,
    /// The id of the argument that the next word gives.
    argument: &'a str,
    /// The values that the argument declares.
    values: Vec<String>,
    /// The options so far that say where to ask, as `--name=value`.
    options: Vec<String>,
}

impl<'a> Cursor<'a> {
    fn after(mut command: &'a Command, words: &[OsString]) -> Self {
        let mut cursor = Self::default();
        let mut positionals = 0;
        let mut awaited = None;
        let mut words = words.iter().filter_map(|word| word.to_str());
        while let Some(word) = words.next() {
            let (name, attached) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
            let option = command.get_opts().find(|option| {
                option.get_long().is_some_and(|long| name == format!("--{long}"))
                    || option.get_short().is_some_and(|short| name == format!("-{short}"))
            });
            if let Some(option) = option {
                match (option.get_id().as_str(), attached.or_else(|| words.next())) {
                    (id @ ("admin" | "bootstrap" | "vhost"), Some(value)) => {
                        cursor.options.push(format!("--{id}={value}"))
                    }
                    (_, Some(_)) => {}
                    (_, None) => awaited = Some(option),
                }
            } else if let Some(verb) = command.find_subcommand(word) {
                command = verb;
                cursor.path.push(verb.get_name());
            } else if !word.starts_with('-') {
                positionals += 1;
            }
        }
        let repeated = command.get_positionals().find(|last| matches!(last.get_action(), clap::ArgAction::Append));
        if let Some(argument) = awaited.or(command.get_positionals().nth(positionals)).or(repeated) {
            cursor.argument = argument.get_id().as_str();
            cursor.values = argument.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
        }
        cursor
    }

    /// The command that lists the names for this place, and the field of its JSON that holds them.
    fn listing(&self) -> Option<(Vec<&'a str>, &'static str)> {
        Some(match (&self.path[..], self.argument) {
            (_, "vhost") => (vec!["vhost", "ls"], "name"),
            ([_, "create" | "declare" | "add"], _) => return None,
            (_, "topic") => (vec!["topic", "ls"], "name"),
            (_, "group" | "groups") => (vec!["group", "ls"], "group"),
            (["cursor", _], "stream") => (vec!["cursor", "ls"], "stream"),
            (_, "source") => (vec!["exchange", "ls"], "name"),
            (_, "node") | (["leader" | "raft", _], "to") => (vec!["node", "ls"], "id"),
            (["transaction", "abort"], "id") => (vec!["transaction", "ls"], "id"),
            (["transaction", _], "id") => (vec!["transaction", "ls", "--all"], "id"),
            (["operation", _], "id") => (vec!["operation", "ls"], "id"),
            (["cluster", "config", _], "key" | "keys") => (vec!["cluster", "config", "get"], "key"),
            ([noun, _], "name" | "names" | "destination") | ([noun, "redrive"], "to") => (vec![*noun, "ls"], "name"),
            _ => return None,
        })
    }
}

async fn names(command: Vec<&str>, field: &str, options: &[String]) -> anyhow::Result<Vec<String>> {
    let mut list = tokio::process::Command::new(std::env::current_exe()?);
    list.args(options).args(command).arg("--output=json").kill_on_drop(true);
    let rows: Vec<Value> = serde_json::from_slice(&tokio::time::timeout(DEADLINE, list.output()).await??.stdout)?;
    Ok(rows.iter().map(|row| row[field].as_str().map_or_else(|| row[field].to_string(), str::to_owned)).collect())
}
