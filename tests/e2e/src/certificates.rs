use std::fs;

use crate::cluster::Cluster;
use crate::guide::Shell;

/// Restarts the nodes with certificates, which also take plain text. Makes the folders `ca`,
/// `admin`, `controller` and `host` beside them, the last for the host of that name. The nodes get
/// the key `nvme`, and these `settings` in `[tls]`.
pub fn give_certificates(cluster: &mut Cluster, host: &str, settings: &str) -> Shell {
    let mut shell = Shell::beside(cluster);
    let text = fs::read_to_string(cluster.config(1)).expect("`ballastd dev` wrote it");
    shell.run(&format!(
        "ballastctl cluster init-ca --cluster {} --out ca",
        text.split('"').nth(1).expect("`ballastd dev` wrote it")
    ));
    shell.run("ballastctl cluster issue controller csi --ca ca --out controller");
    shell.run(&format!("ballastctl cluster issue host {host} --ca ca --out host"));
    shell.run("ballastctl cluster issue admin ops --ca ca --out admin");
    shell.run("ballastctl key new nvme --dir data/keys");
    for id in 1..=3 {
        shell.run(&format!(
            "ballastctl cluster issue node node-{id} --ca ca --out data/node-{id}/tls"
        ));
        let path = cluster.config(id);
        let tls =
            &format!("[tls]\ndir = 'tls'\nrequire = false\n{settings}\n[listen]\nlocal = ''\n");
        let text = fs::read_to_string(&path).expect("`ballastd dev` wrote it");
        fs::write(&path, text.replace("insecure = true\n", "").replace("[listen]\n", tls))
            .expect("`ballastd dev` wrote it");
        cluster.kill(id);
        cluster.restart(id);
        cluster.wait_in_sync("demo");
    }
    shell
}
