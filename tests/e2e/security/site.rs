//! A cluster with the directory in which its operator works. Commands and requests go to node 1.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use harness::{Server, Servers, binary, feed};

use crate::WAIT_TIMEOUT;
use crate::curl::{Answer, Call, Who};

/// The option that makes a command the owner of node 1.
pub const OWNER: &str = "--token-file node-1/admin.token";
pub const SECRET: &str = "the-secret-of-all-nodes";

pub struct Site {
    pub servers: Servers,
}

pub fn password_of(user: &str) -> String {
    format!("password-of-{user}")
}

impl Site {
    /// One node that has not started.
    pub fn new(settings: &[&str]) -> Self {
        Self { servers: Servers::new(1, settings) }
    }

    /// One node that is ready.
    pub fn started(settings: &[&str]) -> Self {
        let mut site = Self::new(settings);
        site.restart();
        site
    }

    /// Starts all nodes, with their current environment.
    pub fn restart(&mut self) {
        self.servers.nodes.iter_mut().for_each(Server::kill);
        self.servers.start_all();
        self.servers.ready_within(WAIT_TIMEOUT);
    }

    /// Sets a variable for the next start of every node.
    pub fn set(&mut self, variable: &'static str, value: impl ToString) {
        for node in &mut self.servers.nodes {
            node.environment.insert(variable, value.to_string());
        }
    }

    pub fn node(&self) -> &Server {
        &self.servers.nodes[0]
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.servers.home.path().join(name)
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).expect(name);
    }

    /// `flotilla` with the words of `line`. The user that `--user` names has its usual password.
    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(binary());
        command.args(line.split_whitespace()).current_dir(self.servers.home.path()).env_clear();
        command.env("FLOTILLA_CONTEXTS", self.path("contexts.toml"));
        command.env("FLOTILLA_ADMIN", self.node().admin().to_string());
        command.env("FLOTILLA_BOOTSTRAP", self.node().kafka().to_string());
        if let Some(user) = line.split_whitespace().skip_while(|word| *word != "--user").nth(1) {
            command.env("FLOTILLA_PASSWORD", password_of(user));
        }
        command
    }

    /// Runs a command that must succeed, and returns all that it prints.
    #[track_caller]
    pub fn ok(&self, line: &str) -> String {
        self.ok_with(line, "")
    }

    #[track_caller]
    pub fn ok_with(&self, line: &str, input: &str) -> String {
        let output = feed(&mut self.command(line), input);
        assert!(output.status.success(), "flotilla {line}: {}", printed(&output));
        printed(&output)
    }

    #[track_caller]
    pub fn fails(&self, line: &str) -> String {
        let output = feed(&mut self.command(line), "");
        assert!(!output.status.success(), "flotilla {line} succeeds: {}", printed(&output));
        printed(&output)
    }

    #[track_caller]
    pub fn as_owner(&self, line: &str) -> String {
        self.ok(&format!("{line} {OWNER}"))
    }

    pub fn add_user(&self, name: &str, role: &str) -> Who {
        self.ok_with(&format!("user add {name} --role {role} --password-stdin {OWNER}"), &password_of(name));
        Who::user(name)
    }

    /// Gives the cluster its CA, and returns the path of `ca.pem`.
    pub fn init_tls(&self) -> PathBuf {
        self.as_owner("tls init");
        self.write("ca.pem", &self.as_owner("tls ca"));
        self.path("ca.pem")
    }

    /// The token of node 1 since its last start.
    pub fn token(&self) -> String {
        self.read("node-1/admin.token").split_whitespace().last().expect("a token").to_owned()
    }

    pub fn get(&self, who: &Who, path: &str) -> Answer {
        self.send(who, "GET", path, "")
    }

    pub fn send(&self, who: &Who, method: &str, path: &str, body: &str) -> Answer {
        who.call(self.node().admin(), Call::new(method, path, body))
    }

    /// The lines of node 1's audit log.
    pub fn audit(&self) -> String {
        self.node().said(0).split_inclusive('\n').filter(|line| line.contains(" flotilla::audit: ")).collect()
    }
}

pub fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// All files below `directory` as one text.
pub fn text_below(directory: &Path) -> String {
    let read = |path: PathBuf| match path.is_dir() {
        true => text_below(&path),
        false => String::from_utf8_lossy(&fs::read(path).expect("a file")).into_owned(),
    };
    fs::read_dir(directory).expect("a folder").map(|entry| read(entry.expect("an entry").path())).collect()
}

/// The first private key in `text`, in PEM. A backup has it in JSON.
pub fn private_key(text: &str) -> String {
    const END: &str = "-----END PRIVATE KEY-----";
    let key = &text[text.find("-----BEGIN PRIVATE KEY-----").expect("a key")..];
    key[..key.find(END).expect("the key's end") + END.len()].replace("\\n", "\n")
}
