//! Generates the secrets of a new cluster.

use model::controller::security::check_user_name;
use node_base::config::{InitialCredentials, Secret};
use node_base::platform::{Clock, SystemClock};
use node_cluster::access::{generate_authority, passwords};

use crate::files::NewFile;

pub(super) const CA_FILE: &str = "ca.pem";
pub(super) const PASSWORD_FILE: &str = "admin.password";

pub(super) struct ClusterSecrets {
    cluster_secret: String,
    initial_credentials: Secret,
    ca_certificate: String,
    password: String,
}

impl ClusterSecrets {
    pub async fn generate(admin_user: &str) -> anyhow::Result<Self> {
        check_user_name(admin_user)?;
        let password = passwords::generate();
        let keys = passwords::keys_of(&password).await?;
        let authority = generate_authority(SystemClock::new().wall_ms())?;
        let credentials = InitialCredentials { authority, user: admin_user.to_owned(), password: keys };

        Ok(Self {
            cluster_secret: passwords::generate(),
            initial_credentials: credentials.encode()?,
            ca_certificate: credentials.authority.certificate,
            password,
        })
    }

    /// The security settings of a node, as TOML. A node that only joins the cluster gets no initial credentials.
    pub fn settings(&self, is_initial_node: bool) -> String {
        let common = format!("secure = true\ncluster.secret = \"{}\"\n", self.cluster_secret);
        if !is_initial_node {
            return common;
        }
        format!(
            "{common}# Delete cluster.initial_credentials (the first CA and administrator) once the cluster has \
             formed.\ncluster.initial_credentials = \"{}\"\n",
            self.initial_credentials.text()
        )
    }

    /// The files with which the administrator connects.
    pub fn client_files(&self) -> Vec<NewFile> {
        vec![
            NewFile::public(CA_FILE, self.ca_certificate.clone()),
            NewFile::private(PASSWORD_FILE, format!("{}\n", self.password)),
        ]
    }
}
