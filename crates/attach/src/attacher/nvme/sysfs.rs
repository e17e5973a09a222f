//! The kernel's NVMe controllers and disks, as /sys shows them. A controller is one path.

use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ballast_nvme_tcp::names::Subsystem;

const CONTROLLERS: &str = "/sys/class/nvme";
const SUBSYSTEMS: &str = "/sys/class/nvme-subsystem";

/// A path of this host to a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Controller {
    folder: PathBuf,
    host_nqn: String,
    pub subsystem: Subsystem,
    pub address: Option<SocketAddr>,
}

fn read(folder: &Path, name: &str) -> String {
    // What can't be read has just been removed.
    fs::read_to_string(folder.join(name)).unwrap_or_default().trim().to_owned()
}

fn children(folder: impl AsRef<Path>) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Whether the kernel joins the paths of a subsystem into one disk.
pub fn has_multipath() -> bool {
    read(Path::new("/sys/module/nvme_core/parameters"), "multipath") == "Y"
}

/// The controllers of Ballast's volumes that connect as `host_nqn`.
pub fn controllers(host_nqn: &str) -> Vec<Controller> {
    children(CONTROLLERS).filter_map(|folder| controller_at(folder, host_nqn)).collect()
}

fn controller_at(folder: PathBuf, host_nqn: &str) -> Option<Controller> {
    let subsystem = Subsystem::parse(&read(&folder, "subsysnqn"))?;
    let address = parse_address(&read(&folder, "address"));
    let host_nqn = Some(read(&folder, "hostnqn")).filter(|found| found == host_nqn)?;
    Some(Controller { folder, host_nqn, subsystem, address })
}

fn parse_address(text: &str) -> Option<SocketAddr> {
    let value = |key| text.split(',').find_map(|pair| pair.strip_prefix(key));
    Some(SocketAddr::new(value("traddr=")?.parse().ok()?, value("trsvcid=")?.parse().ok()?))
}

/// The disk of a subsystem. It is found by the subsystem, because before Linux 5.18 the disk of an
/// earlier lease can have the same `wwid`.
pub fn disk(subsystem: Subsystem) -> Option<PathBuf> {
    let nqn = subsystem.to_string();
    let folders = children(SUBSYSTEMS).filter(|folder| read(folder, "subsysnqn") == nqn);
    let disk = folders.flat_map(children).find(|child| child.join("wwid").exists())?;
    Some(Path::new("/dev").join(disk.file_name()?))
}

/// Those of a subsystem's paths that are not `wanted`, and that its disk can do without. A node
/// whose replica has moved away still forwards, so its path stays until all wanted ones work.
pub fn surplus(mut paths: Vec<Controller>, wanted: &[SocketAddr]) -> Vec<Controller> {
    let works = |&at| paths.iter().any(|path| path.address == Some(at) && path.reaches_disk());
    if !wanted.iter().any(works) {
        return Vec::new();
    }
    let are_replaced = wanted.iter().all(works);
    paths.retain(|path| {
        (are_replaced || !path.is_live()) && path.address.is_some_and(|at| !wanted.contains(&at))
    });
    paths
}

impl Controller {
    pub fn is_live(&self) -> bool {
        read(&self.folder, "state") == "live"
    }

    /// Whether it is connected, and the kernel has found the namespace on it. That comes a moment
    /// later, and only then does the path keep the disk from vanishing.
    pub fn reaches_disk(&self) -> bool {
        self.is_live() && children(&self.folder).any(|child| child.join("ana_state").exists())
    }

    pub fn has_tls(&self) -> bool {
        ["tls_configured_key", "tls_key"].iter().any(|name| !read(&self.folder, name).is_empty())
    }

    /// Whether the kernel has begun to remove it.
    pub fn is_leaving(&self) -> bool {
        let state = read(&self.folder, "state");
        state.is_empty() || state.starts_with("deleting") || state == "dead"
    }

    /// Whether the kernel sends I/O on it.
    pub fn is_open(&self) -> bool {
        self.is_live()
            && children(&self.folder).any(|child| read(&child, "ana_state").ends_with("optimized"))
    }

    /// Has the kernel identify the namespace again.
    pub fn rescan(&self) {
        // One that is not live is scanned when it reconnects.
        let _ = fs::write(self.folder.join("rescan_controller"), "1");
    }

    /// Removes it. Blocks for a minute if its server is silent.
    pub fn delete(&self) {
        // The kernel reuses a controller's folder, but an open file stays with its controller.
        let file = fs::File::options().write(true).open(self.folder.join("delete_controller"));
        if controller_at(self.folder.clone(), &self.host_nqn).as_ref() == Some(self) {
            // The caller waits until it is gone.
            let _ = file.and_then(|mut file| file.write_all(b"1"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NQN: &str = "nqn.2026-01.storage.ballast:83f9f709-4f0b-47c6-b3aa-df12ca07a0b3:lease:";

    #[test]
    fn a_controller_that_has_taken_over_the_folder_is_not_deleted() {
        let scratch = tempfile::tempdir().unwrap();
        let folder = scratch.path().to_owned();
        let found = |epoch: u32| {
            let subsystem = format!("{NQN}{epoch}");
            for (name, text) in
                [("subsysnqn", &*subsystem), ("hostnqn", "host"), ("delete_controller", "")]
            {
                fs::write(folder.join(name), text).unwrap();
            }
            controller_at(folder.clone(), "host").unwrap()
        };
        let written = [found(1), found(2)].map(|controller| {
            controller.delete();
            read(&folder, "delete_controller")
        });
        assert_eq!(written, ["", "1"]);
    }

    #[test]
    fn an_old_path_stays_until_the_kernel_has_found_the_namespace_on_the_new_one() {
        let top = tempfile::tempdir().unwrap();
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let path = |port: u16, state: &str, is_scanned: bool| {
            let folder = top.path().join(port.to_string());
            fs::create_dir_all(folder.join("nvme0c0n1")).unwrap();
            fs::write(folder.join("state"), state).unwrap();
            if is_scanned {
                fs::write(folder.join("nvme0c0n1/ana_state"), "inaccessible").unwrap();
            }
            let subsystem = Subsystem::parse(&format!("{NQN}1")).unwrap();
            Controller { folder, host_nqn: String::new(), subsystem, address: Some(at(port)) }
        };
        let removed = [false, true].map(|is_scanned| {
            ["live", "connecting"].map(|old| {
                let paths = vec![path(1, old, true), path(2, "live", is_scanned)];
                surplus(paths, &[at(2)]).pop().and_then(|path| path.address)
            })
        });
        assert_eq!(removed, [[None; 2], [Some(at(1)); 2]]);
    }

    #[test]
    fn addresses_are_read_as_old_and_new_kernels_write_them() {
        let read = |text| parse_address(text).map(|address| address.to_string());
        assert_eq!(read("traddr=10.0.0.1,trsvcid=4420").unwrap(), "10.0.0.1:4420");
        assert_eq!(read("traddr=fd00::1,trsvcid=9,src_addr=fd00::2").unwrap(), "[fd00::1]:9");
        assert_eq!(read("0000:00:04.0"), None);
    }
}
