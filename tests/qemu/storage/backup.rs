//! Backups to an S3 server that checks signatures with AWS's own library.

mod interop {
    use rayos_tests::lab::guest::Guest;
    use rayos_tests::lab::server::Server;
    use rayos_tests::lab::{HOST, Lab};

    #[test]
    fn botocore_accepts_the_requests_of_a_backup() -> anyhow::Result<()> {
        let lab = Lab::new()?;
        let _server = Server::s3(&lab, "right", 2)?;
        let mut guest = Guest::boot_with_disk(&lab, lab.machine(), 64)?;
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
