//! Backups to an S3 server that checks signatures with AWS's own library.

mod interop {
    use rayos_tests::lab::guest::Guest;
    use rayos_tests::lab::server::Server;
    use rayos_tests::lab::{HOST, Lab};
    use std::time::Duration;

    #[test]
    fn botocore_accepts_the_requests_of_a_backup() -> anyhow::Result<()> {
        let lab = Lab::new()?;
        let script = xtask::workspace::root().join("tests/clients/s3/server.py");
        let script = script.display().to_string();
        let host = HOST.to_string();
        let arguments = [script.as_str(), host.as_str(), "9000", "right"];
        let mut server = Server::start(&lab, "s3", "/usr/bin/python3", arguments)?;
        let mut guest = Guest::boot_with_disk(&lab, lab.machine(), 64)?;
        server.wait_for_log("listening", Duration::from_secs(60))?;
        let add = format!(
            "backup target add far http://{HOST}:9000/bucket/a/b --keep 2 --credentials s3.key"
        );
        guest.run("put s3.key access_key=a secret_key=wrong")?;
        guest.expect_error(&add, "SignatureDoesNotMatch")?;
        guest.run("put s3.key access_key=a secret_key=right")?;
        guest.run(&add)?;
        guest.run("storage create notes --type object --size 1M")?;
        for value in ["first", "second", "third"] {
            guest.run(&format!("storage keys put notes key {value}"))?;
            guest.run("backup create far")?;
        }
        guest.expect_error("backup verify far --id 1", "no such backup")?;
        guest.run("backup restore far --id 2 --force")?;
        guest.expect_output("storage keys get notes key", "second")
    }
}
