//! The control plane: etcd, API server, controllers and scheduler, in their own network namespace,
//! to which the nodes are bridged.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};

use super::{Place, all_nodes, repository, until_true, words};
use crate::guide::Shell;
use crate::process::{Running, run};

/// In the subnet of the nodes in `deploy/kubernetes/config.yaml`.
const ADDRESS: &str = "10.0.0.100";
/// The API's address for pods. A single server needs no load balancing.
const SERVICE: &str = "10.96.0.1";

/// API users and their groups. Each name doubles as the token, since the network is private.
const USERS: [(&str, &str); 3] = [
    ("admin", "system:masters"),
    ("system:kube-controller-manager", ""),
    ("system:kube-scheduler", ""),
];

#[derive(Debug)]
pub(super) struct Control {
    place: Place,
    programs: Mutex<Vec<Running>>,
}

impl Control {
    pub(super) fn start(place: &Place) -> Control {
        let control = Control { place: place.clone(), programs: Mutex::default() };
        control.make_network();
        control.make_users();
        run("openssl", &["genrsa", "-out", &control.file("accounts.key"), "2048"]);
        control.power_on();
        control
    }

    pub(super) fn power_off(&self) {
        self.programs.lock().expect("nobody panics with it").clear();
    }

    pub(super) fn power_on(&self) {
        let key = self.file("accounts.key");
        self.run("etcd", &[&format!("--data-dir={}", self.file("etcd")), "--unsafe-no-fsync"]);
        self.run_api(&key);
        until_true("an API server that is ready", 180, || {
            self.kubectl(&["get", "--raw", "/readyz"])
                .output()
                .is_ok_and(|output| output.status.success())
        });
        self.run_of_user(
            "kube-controller-manager",
            &[
                "--use-service-account-credentials",
                &format!("--service-account-private-key-file={key}"),
                &format!("--root-ca-file={}", self.certificate()),
            ],
        );
        self.run_of_user("kube-scheduler", &[]);
    }

    pub(super) fn network(&self) -> String {
        format!("{}-control", self.place.prefix)
    }

    pub(super) fn address(&self) -> &'static str {
        ADDRESS
    }

    /// The path of this user's kubeconfig.
    pub(super) fn access_of(&self, user: &str) -> String {
        self.file(&format!("{}.kubeconfig", user.replace(':', "-")))
    }

    pub(super) fn kubectl(&self, arguments: &[&str]) -> Command {
        let mut command = self.as_administrator();
        command.args(["timeout", "-k", "5", "900", "kubectl"]).args(arguments);
        command
    }

    /// The start of a command line that runs in the control plane's network, which has no way out.
    pub(super) fn as_administrator(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.network()));
        // Use environment variables, because plugins inherit them.
        let (programs, plugins) =
            (self.place.made.join("bin"), repository().join("deploy/package"));
        command.arg("env").args([
            format!("PATH={}:{}:/usr/bin:/bin", programs.display(), plugins.display()),
            format!("KUBECONFIG={}", self.access_of("admin")),
            format!("KUBECACHEDIR={}", self.file("kubectl")),
        ]);
        command
    }

    /// Each shell has a folder of its own, because tests run side by side.
    pub(super) fn shell(&self, namespace: &str) -> Shell {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let folder = self.file(&format!("shells/{}", COUNT.fetch_add(1, Ordering::Relaxed)));
        std::fs::create_dir_all(&folder).expect("a folder can be made");
        std::os::unix::fs::symlink(self.file("deploy"), format!("{folder}/deploy"))
            .expect("a link can be made");
        let mut launcher = self.as_administrator();
        launcher.args([format!("KUBECONFIG={folder}/kubeconfig"), format!("HOME={folder}")]);
        let shell = Shell::launched_by(words(&launcher), folder.into());
        let mut access = self.access("admin");
        access["contexts"][0]["context"]["namespace"] = namespace.into();
        shell.write("kubeconfig", &access.to_string());
        shell
    }

    pub(super) fn file(&self, name: &str) -> String {
        self.place.folder.join(name).display().to_string()
    }

    pub(super) fn program(&self, name: &str) -> String {
        self.place.made.join("bin").join(name).display().to_string()
    }

    fn certificate(&self) -> String {
        self.file("apiserver.crt")
    }

    fn make_network(&self) {
        let network = self.network();
        run("ip", &["netns", "add", &network]);
        let inside = |words: &str| {
            let words: Vec<&str> = ["-n", &network].into_iter().chain(words.split(' ')).collect();
            run("ip", &words);
        };
        inside("link set lo up");
        inside("link add nodes type bridge");
        inside(&format!("address add {ADDRESS}/24 dev nodes"));
        inside("link set nodes up");
        inside(&format!("address add {SERVICE}/32 dev lo"));
    }

    fn make_users(&self) {
        let nodes = all_nodes().map(|(_, name)| (format!("system:node:{name}"), "system:nodes"));
        let users = USERS.map(|(name, group)| (name.to_owned(), group));
        let mut tokens = String::new();
        for (user, group) in users.into_iter().chain(nodes) {
            tokens += &format!("{user},{user},{user},\"{group}\"\n");
            let access = self.access(&user).to_string();
            std::fs::write(self.access_of(&user), access).expect("a file can be written");
        }
        std::fs::write(self.file("tokens.csv"), tokens).expect("a file can be written");
    }

    fn access(&self, user: &str) -> Value {
        let server = format!("https://{ADDRESS}:443");
        let cluster = json!({"server": server, "certificate-authority": self.certificate()});
        json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "me", "user": {"token": user}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "me"}}],
            "current-context": "test",
        })
    }

    fn run_api(&self, key: &str) {
        self.run(
            "kube-apiserver",
            &[
                "--etcd-servers=http://127.0.0.1:2379",
                "--secure-port=443",
                &format!("--advertise-address={ADDRESS}"),
                "--endpoint-reconciler-type=none",
                "--kubelet-preferred-address-types=InternalIP",
                "--service-cluster-ip-range=10.96.0.0/16",
                "--allow-privileged",
                "--authorization-mode=Node,RBAC",
                "--enable-admission-plugins=NodeRestriction",
                &format!("--token-auth-file={}", self.file("tokens.csv")),
                // The API server generates its certificate there.
                &format!("--cert-dir={}", self.place.folder.display()),
                "--service-account-issuer=https://kubernetes.default.svc",
                &format!("--service-account-key-file={key}"),
                &format!("--service-account-signing-key-file={key}"),
            ],
        );
    }

    fn run_of_user(&self, program: &str, more: &[&str]) {
        let access = self.access_of(&format!("system:{program}"));
        let (access, folder) =
            (format!("--kubeconfig={access}"), format!("--cert-dir={}", self.file(program)));
        let common = [&access, &folder, "--leader-elect=false", "--authentication-skip-lookup"];
        self.run(program, &[&common[..], more].concat());
    }

    fn run(&self, program: &str, arguments: &[&str]) {
        let network = format!("--net=/run/netns/{}", self.network());
        let path = self.program(program);
        let log = PathBuf::from(self.file(&format!("{program}.log")));
        let command = [&["nsenter", &network, &path], arguments].concat();
        let running = Running::start(&log, &command, false);
        self.programs.lock().expect("nobody panics with it").push(running);
    }
}
