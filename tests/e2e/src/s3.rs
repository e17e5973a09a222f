//! SeaweedFS as an S3 server, in a network namespace that has no way out. Its clients
//! enter that, so neither can reach anything else. Every function here panics on failure.

use std::fs;
use std::path::{Path, PathBuf};

use crate::process::{self, Running};
use crate::scratch::Scratch;
use crate::wait;

/// A server with one bucket.
#[derive(Debug)]
pub struct S3 {
    folder: PathBuf,
    address: &'static str,
    server: Option<Running>,
    /// Keeps the namespace while the server is down.
    network: Running,
}

impl S3 {
    /// Where it listens, in its namespace.
    pub const ENDPOINT: &str = "http://127.0.0.1:8333";
    pub const BUCKET: &str = "acme-backups";
    /// A file of credentials that it accepts.
    pub const CREDENTIALS: &str =
        "[default]\naws_access_key_id = made-up\naws_secret_access_key = made-up-secret\n";

    /// Starts it with an empty bucket.
    pub fn start(scratch: &Scratch) -> S3 {
        S3::start_by(scratch.path(), "unshare --net", "127.0.0.1")
    }

    /// The same at an address of a named network namespace.
    pub(crate) fn start_in(folder: &Path, network: &str, address: &'static str) -> S3 {
        S3::start_by(folder, &format!("nsenter --net=/run/netns/{network}"), address)
    }

    fn start_by(folder: &Path, enter: &str, address: &'static str) -> S3 {
        let folder = folder.join("s3");
        fs::create_dir(&folder).expect("a folder can be made");
        let identities = r#"{"identities": [{"name": "test", "actions": ["Admin", "Read", "Write", "List"],
            "credentials": [{"accessKey": "made-up", "secretKey": "made-up-secret"}]}]}"#;
        fs::write(folder.join("s3.json"), identities).expect("a file can be written");
        let hold = "ip link set lo up && echo up && exec sleep infinity";
        let network = Vec::from_iter(enter.split(' ').chain(["sh", "-c", hold]));
        let network = Running::start(&folder.join("network.log"), &network, false);
        wait::until_true("the namespace", 20, || network.log().contains("up"));
        let mut s3 = S3 { folder, address, server: None, network };
        s3.start_server();
        s3
    }

    /// The words before a command that is to run in its namespace.
    pub fn enter(&self) -> String {
        format!("nsenter --net=/proc/{}/ns/net", self.network.pid())
    }

    pub fn kill(&mut self) {
        self.server = None;
    }

    /// Starts it on what it has stored, and waits until it takes an object.
    pub fn start_server(&mut self) {
        let (enter, folder, address) = (self.enter(), self.folder.display(), self.address);
        // Its Unix sockets would meet another server's in the shared /tmp.
        let line = format!(
            "cd '{folder}' && mount -t tmpfs own /tmp && exec {enter} weed server -dir=. \
             -ip={address} -master.telemetry=false -master.volumeSizeLimitMB=256 -volume.max=40 \
             -s3 -s3.port.iceberg=0 -s3.config=s3.json"
        );
        let server = ["unshare", "--mount", "sh", "-c", &line];
        let server = self.server.insert(Running::start(&self.folder.join("log"), &server, false));
        let bucket = format!("http://{address}:8333/{}", Self::BUCKET);
        let curl = "curl -sS --max-time 20 --aws-sigv4 aws:amz:us-east-1:s3 -u made-up:made-up-secret \
                    -H x-amz-content-sha256:UNSIGNED-PAYLOAD -X PUT";
        let probe = format!("{enter} {curl} {bucket}; {enter} {curl} -f -d x {bucket}/probe");
        wait::until_true("the S3 server", 120, || {
            assert!(server.is_running(), "weed ended: {}", server.log());
            process::output("sh", &["-c", &probe]).status.success()
        });
    }
}
