//! A node's certificate: reads it at the start, and follows its renewals.

use std::sync::Arc;
use std::time::Duration;

use ballast_node::config::NodeConfig;
use ballast_node::security::{Security, TlsConfig};
use ballast_secure::limits::REREAD_SECONDS;
use ballast_secure::{AUDIT, Certificates, Certified, Files, Role};
use ipnet::IpNet;

use crate::config::{ConfigError, ConfigFile, HostsNeed, TlsTable};
use crate::process::wall_ms;

/// The table `[tls]`, checked.
#[derive(Clone, Debug)]
pub struct Tls {
    table: TlsTable,
    plain_hosts: Vec<IpNet>,
}

fn wrong(setting: &'static str, problem: impl Into<String>) -> ConfigError {
    ConfigError::Setting { setting, problem: problem.into() }
}

/// The error for a file with neither `[tls]` nor `insecure = true`.
pub fn missing() -> ConfigError {
    let problem = "is missing: give the node a certificate (docs/guide/security.md), or set \
         `insecure = true` to allow anyone who can reach the node's ports";
    wrong("[tls]", problem)
}

impl Tls {
    /// Reads no certificate yet: a recovery needs none.
    pub fn of(file: &ConfigFile) -> Result<Option<Self>, ConfigError> {
        let table = match (&file.tls, file.insecure) {
            (Some(_), true) => {
                return Err(wrong("insecure", "contradicts [tls]: remove one of them"));
            }
            (Some(table), false) => table,
            (None, false) if file.join.is_some() => return Err(missing()),
            (None, _) => return Ok(None),
        };
        let network = |text: &String| {
            let network =
                text.parse().or_else(|_| text.parse::<std::net::IpAddr>().map(IpNet::from));
            network
                .map_err(|_| wrong("tls.plain_hosts", format!("has {text:?}: write 10.0.5.0/24")))
        };
        let plain_hosts = table.plain_hosts.iter().map(network).collect::<Result<_, _>>()?;
        Ok(Some(Self { table: table.clone(), plain_hosts }))
    }

    /// Reads the certificate, which must be this node's.
    pub fn open(&self, node: &NodeConfig) -> Result<Security, ConfigError> {
        let &TlsTable { ref dir, require, hosts, .. } = &self.table;
        let unusable = |problem| wrong("tls.dir", format!("is {}: {problem}", dir.display()));
        let certificates = Certificates::open(dir).map_err(|error| unusable(error.to_string()))?;
        let Certified { cluster, identity, .. } = certificates.own();
        let name = &node.own().expect("the settings are checked").name;
        if cluster != node.cluster {
            return Err(unusable(format!(
                "its certificate is for cluster {cluster}, but `cluster` is {}: correct `cluster`, \
                 or install this cluster's certificate",
                node.cluster
            )));
        }
        if (identity.role(), identity.name()) != (Role::Node, name) {
            return Err(unusable(format!(
                "its certificate belongs to {identity}: issue this node's certificate with \
                 `ballastctl cluster issue node {name}`, or correct `name` before the node joins"
            )));
        }
        if let Some(warning) = Files::warning(dir) {
            tracing::warn!("{warning}");
        }
        let plain_hosts = self.plain_hosts.clone();
        let takes_secrets = hosts == HostsNeed::Authenticated;
        Ok(Security::new(TlsConfig { certificates, require, plain_hosts, takes_secrets }))
    }
}

/// Takes new files until the process ends. It has its own thread, because their disk may hang.
pub fn follow_renewals(security: Arc<Security>) {
    if security.certificates().is_none() {
        return;
    }
    std::thread::spawn(move || {
        let (own, mut is_new, mut told) = (security.certificates().expect("it has"), true, None);
        loop {
            if is_new {
                let Certified { identity, issued, expires, .. } = own.own();
                tracing::info!(target: AUDIT, %identity, issued, expires, "certificate in use");
            }
            std::thread::sleep(Duration::from_secs(REREAD_SECONDS));
            is_new = own.reread_at(wall_ms() / 1000);
            let problem = own.problem();
            if let Some(problem) = problem.as_ref().filter(|_| problem != told) {
                tracing::warn!(
                    %problem,
                    "cannot load the files in tls.dir; keeping the previous certificate"
                );
            }
            told = problem;
        }
    });
}
