//! What differs on S3: refusals, TLS, ranges, and a server that goes away.

mod long {
    use ballast_e2e::s3::S3;
    use ballast_e2e::scratch::Scratch;
    use ballast_e2e::wait::until_true;

    use super::super::{ends, is_of, scribble, shell};

    #[test]
    fn a_server_that_refuses_damages_or_dies_gives_a_clear_error() {
        let scratch = Scratch::new("backup-s3");
        let mut s3 = S3::start(&scratch);
        let shell = &mut shell(&scratch, Some(&s3));
        // More than one pack.
        scribble(shell, "a", 0, 17_000);
        shell.run("cp a b");
        scribble(shell, "b", 10, 3);
        shell.run("ballast-backup import db a && ballast-backup import db b");

        shell.write("wrong", &S3::CREDENTIALS.replace("made-up-secret", "another-secret"));
        let elsewhere = "--credentials-file offsite.credentials --key-file offsite.key";
        let elsewhere = format!("{elsewhere} --endpoint {}", S3::ENDPOINT);
        ends(shell, "ballast-backup list --credentials-file wrong", 1, "SignatureDoesNotMatch");
        ends(
            shell,
            &format!("ballast-backup list --url s3://other {elsewhere}"),
            1,
            "NoSuchBucket",
        );
        let sibling = format!("ballast-backup list --url s3://{}/pro {elsewhere}", S3::BUCKET);
        ends(shell, &sibling, 1, "there is no repository");

        let bucket = format!("{}/{}", S3::ENDPOINT, S3::BUCKET);
        let curl = "curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 -u made-up:made-up-secret";
        let curl = format!("{} {curl} -H x-amz-content-sha256:UNSIGNED-PAYLOAD", s3.enter());
        let last = format!("{curl} {bucket} | grep -o 'prod/[^<]*/packs/[^<]*' | tail -n 1");
        shell.run(&format!("pack={bucket}/$({last}) && {curl} -o pack $pack"));
        for length in [0, 30, 999] {
            shell.run(&format!("head -c {length} pack >short && {curl} -T short $pack"));
            ends(shell, "ballast-backup verify", 3, "db@1    whole\ndb@2    12 KiB lost");
        }
        shell.run(&format!("{curl} -X DELETE $pack"));
        ends(shell, "ballast-backup export db@2 c", 1, "is missing. Run");
        shell.run(&format!("{curl} -T pack $pack && ballast-backup verify"));

        s3.kill();
        ends(shell, "ballast-backup import db a --retry off", 1, "Connection refused");
        s3.start_server();
        is_of(shell, "db@2", "b");
        ends(shell, "ballast-backup delete db@all --now", 0, "Freed 66.4 MiB");
        ends(shell, &last, 1, "");
    }

    #[test]
    fn a_server_with_tls_must_have_a_trusted_certificate() {
        let scratch = Scratch::new("backup-tls");
        let s3 = S3::start(&scratch);
        let shell = &mut shell(&scratch, Some(&s3));
        shell.run(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=s3 \
             -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE \
             -keyout tls.key -out tls.pem",
        );
        let listen = "OPENSSL-LISTEN:8443,bind=127.0.0.1,fork,cert=tls.pem,key=tls.key,verify=0";
        let proxy =
            shell.start(&format!("{} socat -dd {listen} TCP:127.0.0.1:8333", s3.enter()), "log");
        until_true("the proxy", 20, || proxy.log().contains("listening"));
        scribble(shell, "a", 0, 300);
        let import = "ballast-backup import db a --endpoint https://127.0.0.1:8443";
        // A rejected certificate is not retried, which would take three minutes.
        ends(shell, &format!("timeout 60 {import}"), 1, "certificate");
        shell.run(&format!("{import} --ca-file tls.pem"));
        is_of(shell, "db@1", "a");
    }
}
