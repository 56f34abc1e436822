//! A real S3 server on loopback, with one bucket and one access key: Garage, or MinIO with `FLOTILLA_S3=minio`.
//! It gets none of our environment, and knows no address but its own.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::{free_ports, http};

pub const BUCKET: &str = "archive";
pub const REGION: &str = "harbour";
/// In the form that Garage demands.
pub const KEY_ID: &str = "GK0123456789abcdef01234567";
pub const SECRET_KEY: &str = "5ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2";
const READY_WITHIN: Duration = Duration::from_secs(60);

pub struct S3Server {
    pub is_minio: bool,
    address: SocketAddr,
    home: TempDir,
    child: Option<Child>,
}

impl S3Server {
    pub fn with_empty_bucket() -> Self {
        let kind = std::env::var("FLOTILLA_S3").unwrap_or_default();
        assert!(["", "garage", "minio"].contains(&kind.as_str()), "FLOTILLA_S3 is garage or minio, not {kind}");
        let mut server = Self::stopped(kind == "minio");
        if server.is_minio {
            fs::create_dir_all(server.home.path().join("data").join(BUCKET)).expect("a folder");
            server.start();
        } else {
            server.found_garage();
        }
        server
    }

    /// MinIO, with a bucket that protects every object version for three weeks. Garage has no Object Lock.
    pub fn with_locked_bucket() -> Self {
        let mut server = Self::stopped(true);
        server.start();

        let retention = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
                         <DefaultRetention><Mode>COMPLIANCE</Mode><Days>21</Days></DefaultRetention>\
                         </Rule></ObjectLockConfiguration>";
        server.put_bucket("", &["--header", "x-amz-bucket-object-lock-enabled:true"]);
        server.put_bucket("?object-lock=", &["--data", retention]);
        server
    }

    fn stopped(is_minio: bool) -> Self {
        let home = tempfile::Builder::new().prefix("flotilla-s3-").tempdir().expect("a temporary folder");
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_ports(2)));
        let server = Self { is_minio, address, home, child: None };
        server.write_credentials(KEY_ID, SECRET_KEY);
        server
    }

    fn put_bucket(&self, query: &str, options: &[&str]) {
        let mut curl = self.isolated("curl");
        curl.args(["--disable", "--fail-with-body", "--request", "PUT"]).args(options);
        curl.arg("--aws-sigv4").arg(format!("aws:amz:{REGION}:s3")).arg("--user").arg(format!("{KEY_ID}:{SECRET_KEY}"));
        curl.args(["--header", "x-amz-content-sha256:UNSIGNED-PAYLOAD"]);
        let output = curl.arg(format!("{}/{BUCKET}{query}", self.endpoint())).output().expect("curl runs");
        assert!(output.status.success(), "{output:?}");
    }

    /// An rclone command whose only remote, `store:`, is this server.
    pub fn rclone(&self) -> Command {
        let mut command = self.isolated("rclone");
        command.args(["--quiet", "--retries=1"]);
        for (name, value) in [
            ("TYPE", "s3"),
            ("PROVIDER", "Minio"),
            ("ENDPOINT", self.endpoint().as_str()),
            ("REGION", REGION),
            ("ACCESS_KEY_ID", KEY_ID),
            ("SECRET_ACCESS_KEY", SECRET_KEY),
        ] {
            command.env(format!("RCLONE_CONFIG_STORE_{name}"), value);
        }
        command
    }

    fn found_garage(&mut self) {
        let home = self.home.path().display();
        let rpc = SocketAddr::new(self.address.ip(), self.address.port() + 1);
        let config = format!(
            "metadata_dir = '{home}/meta'\ndata_dir = '{home}/data'\ndb_engine = 'sqlite'\nreplication_factor = 1\n\
             rpc_bind_addr = '{rpc}'\nrpc_public_addr = '{rpc}'\nrpc_secret = '{}'\n\
             s3_api = {{ api_bind_addr = '{}', s3_region = '{REGION}' }}\n",
            "0".repeat(64),
            self.address
        );
        fs::write(self.home.path().join("garage.toml"), config).expect("a file");
        self.start();

        let garage = |line: &str| {
            let output = self.command().args(line.split(' ')).output().expect("garage runs");
            assert!(output.status.success(), "garage {line}: {}", String::from_utf8_lossy(&output.stderr));
            String::from_utf8_lossy(&output.stdout).into_owned()
        };
        let node = garage("node id --quiet");
        garage(&format!("layout assign --zone here --capacity 1G {}", &node[..16]));
        garage("layout apply --version 1");
        garage(&format!("key import --yes {KEY_ID} {SECRET_KEY}"));
        garage(&format!("bucket create {BUCKET}"));
        garage(&format!("bucket allow --read --write {BUCKET} --key {KEY_ID}"));
    }

    fn isolated(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("HOME", self.home.path()).current_dir(self.home.path()).stdin(Stdio::null());
        command
    }

    fn command(&self) -> Command {
        let mut command = self.isolated(if self.is_minio { "minio" } else { "garage" });
        if self.is_minio {
            command.envs(["MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER"].map(|name| (name, "off")));
            command.env("MINIO_ROOT_USER", KEY_ID).env("MINIO_ROOT_PASSWORD", SECRET_KEY);
            command.env("MINIO_SITE_REGION", REGION);
        } else {
            command.env("GARAGE_CONFIG_FILE", "garage.toml").env("RUST_LOG", "warn");
        }
        command
    }

    /// Returns once the server serves all that it has stored.
    pub fn start(&mut self) {
        assert!(self.child.is_none(), "the S3 server runs");
        let log = self.home.path().join("log");
        let output = File::create(&log).expect("a log file");
        let mut command = self.command();
        command.arg("server").stdout(output.try_clone().expect("a log file")).stderr(output);
        if self.is_minio {
            command.args(["--quiet", "--address", &self.address.to_string(), "data"]);
        }
        let child = self.child.insert(command.spawn().expect("the S3 server is on the PATH: `deploy/bootstrap all`"));

        // Garage listens only once it is ready, and rejects strangers.
        let (path, status) = if self.is_minio { ("/minio/health/cluster", 200) } else { ("/", 403) };
        let started = Instant::now();
        while http::get(self.address, path).is_none_or(|answer| answer.0 != status) {
            let is_starting = matches!(child.try_wait(), Ok(None)) && started.elapsed() < READY_WITHIN;
            assert!(is_starting, "the S3 server does not start: {}", fs::read_to_string(&log).unwrap_or_default());
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// kill -9.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The process may have exited already.
            drop(child.kill());
            child.wait().expect("the child can be waited for");
        }
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn credentials_file(&self) -> PathBuf {
        self.home.path().join("credentials")
    }

    /// Changes what clients send, and not what the server accepts.
    pub fn write_credentials(&self, id: &str, secret: &str) {
        let new = self.home.path().join("credentials.new");
        let text = format!("[default]\naws_access_key_id = {id}\naws_secret_access_key = {secret}\n");
        fs::write(&new, text).and_then(|()| fs::rename(&new, self.credentials_file())).expect("a file");
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        self.kill();
    }
}
