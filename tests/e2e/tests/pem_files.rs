//! Certificates and keys as OpenSSL, Windows and `cat` leave them.

use std::path::Path;

use ballast_e2e::guide::Shell;
use ballast_e2e::scratch::Scratch;
use ballast_secure::Certificates;

const ISSUE: &str = "ballastctl cluster issue node n1 --ca ca --out n1";

/// A shell with the cluster's CAs `ca` and `other`, and the node's folder `n1`.
fn with_node(scratch: &Scratch) -> Shell {
    let mut shell = Shell::new(scratch, "");
    let init = "ballastctl cluster init-ca --cluster 0f2b5c3e-7a4d-4c1b-9e56-3d8f0a6b7c21 --out";
    shell.run(&format!("{init} ca && {init} other && {ISSUE}"));
    shell
}

#[test]
fn a_nodes_files_are_read_or_the_error_names_the_cause() {
    let scratch = Scratch::new("pem-node");
    let mut shell = with_node(&scratch);
    let encrypt = "openssl pkey -in n1/key.pem -aes128 -passout pass:made-up";
    for (file, command, error) in [
        ("ca.pem", r"cat other/ca.pem; printf '\xef\xbb\xbf'; cat ca/ca.pem", None),
        ("ca.pem", "head -c -1 other/ca.pem; cat ca/ca.pem", None),
        ("ca.pem", "iconv -t UTF-16 ca/ca.pem", None),
        ("key.pem", "iconv -t UTF-16 n1/key.pem", None),
        ("key.pem", "openssl ecparam -name prime256v1; openssl ec -in n1/key.pem", None),
        ("cert.pem", "cat ca/ca.pem n1/cert.pem", None),
        ("ca.pem", "openssl x509 -in ca/ca.pem -trustout", Some("TRUSTED CERTIFICATE in line 1")),
        ("ca.pem", "cat ca/ca.pem; iconv -t UTF-16 other/ca.pem", Some("UTF-16")),
        ("cert.pem", "openssl x509 -in n1/cert.pem -outform DER", Some("openssl x509 -inform DER")),
        ("key.pem", "openssl pkey -in n1/key.pem -outform DER", Some("openssl pkey -inform DER")),
        ("key.pem", encrypt, Some("passphrase")),
        ("key.pem", &format!("{encrypt} -traditional"), Some("passphrase")),
    ] {
        shell.run(&format!(
            "rm -rf changed && cp -r n1 changed && {{ {command}; }} >changed/{file}"
        ));
        match (Certificates::open(Path::new(&scratch.file("changed"))), error) {
            (Ok(read), None) => assert_eq!(read.own().identity.to_string(), "node/n1"),
            (Err(said), Some(words)) => {
                let said = said.to_string();
                assert!(said.starts_with(file) && said.contains(words), "{command}: {said}");
            }
            (read, _) => panic!("{command}: {read:?}"),
        }
    }
}

#[test]
fn a_ca_signs_with_a_key_that_openssl_has_converted() {
    let scratch = Scratch::new("pem-ca");
    let mut shell = with_node(&scratch);
    shell.run("{ openssl ecparam -name prime256v1; openssl ec -in ca/ca-key.pem; } >converted");
    shell.run("mv converted ca/ca-key.pem && iconv -t UTF-16 other/ca.pem >n1/ca.pem");
    shell.run(&format!("{ISSUE} && openssl verify -CAfile n1/ca.pem n1/cert.pem"));
    assert_eq!(shell.run("grep -c BEGIN n1/ca.pem"), "2\n");
}
