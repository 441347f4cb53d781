//! Tests with cloud-localds seed disks and libvirt's guest agent client.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rayos_tests::form;
use rayos_tests::lab::Lab;
use rayos_tests::lab::guest::Guest;

const WITHIN: Duration = Duration::from_secs(180);

#[test]
fn the_agent_survives_garbage_and_a_missing_disk_is_reported() {
    let lab = Lab::new().unwrap();
    let socket = lab.scratch_dir().path().join("agent");
    let backend = format!(
        "socket,id=agent,path={},server=on,wait=off",
        socket.display()
    );
    let port = "virtserialport,chardev=agent,nr=2,name=org.qemu.guest_agent.0";
    let config = lab.machine().setting("cloud=nocloud agent=on name=lonely");
    let devices = [
        "-device",
        "virtio-serial-pci",
        "-chardev",
        &backend,
        "-device",
        port,
    ];
    let mut guest = Guest::boot(&config.qemu_args(&devices)).unwrap();
    let (_, status) = guest.try_run("status all").unwrap();
    assert!(status.contains("no disk has the label cidata"), "{status}");

    let mut stream = UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(WITHIN)).unwrap();
    let mut answers = BufReader::new(stream.try_clone().unwrap()).split(b'\n');
    let mut expect = |request: &[u8], wanted: &[u8]| {
        stream.write_all(request).unwrap();
        while !answers.next().unwrap().unwrap().ends_with(wanted) {}
    };
    let garbage = [&[b'['; 3000][..], b"7 }\n\"\x80\" {\"execute\":\xff"].concat();
    let sync = br#"{"execute":"guest-sync-delimited","arguments":{"id":42}}"#;
    expect(&[&garbage[..], sync].concat(), b"\xff{\"return\":42}");
    expect(
        br#"{"execute":"guest-exec"}"#,
        br#"guest-exec has not been found"}}"#,
    );
    expect(
        br#"{"execute":"guest-get-host-name"}"#,
        br#"{"host-name":"lonely"}}"#,
    );
    guest.check_health().unwrap();
}

mod interop {
    use std::fs;
    use std::net::{IpAddr, Ipv4Addr};
    use std::path::PathBuf;

    use xtask::kernel::{self, BuildProfile};
    use xtask::qemu::devices::{Device, DeviceKind};
    use xtask::{image, process, workspace};

    use super::*;

    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 7);

    /// Copies a file of `examples/fleet`, adapted to the lab's network and directory.
    fn example(lab: &Lab, name: &str) -> String {
        let text = fs::read_to_string(workspace::root().join("examples/fleet").join(name)).unwrap();
        let text = text.replace("change-this-key", "key-of-the-fleet-0123456789abcdef");
        let directory = lab.scratch_dir().path().to_str().unwrap();
        let text = text
            .replace("10.0.0.", "10.77.0.")
            .replace("/var/lib/libvirt/images", directory);
        let path = format!("{directory}/{name}");
        fs::write(&path, text).unwrap();
        path
    }

    fn seed(lab: &Lab, file_system: &str) -> PathBuf {
        let seed = lab.scratch_dir().path().join("node7-seed.img");
        let network = example(lab, "network-config");
        let user = example(lab, "user-data");
        let arguments = [
            "-f",
            file_system,
            "-N",
            &network,
            seed.to_str().unwrap(),
            &user,
        ];
        lab.run("cloud-localds", &arguments).unwrap();
        seed
    }

    #[test]
    fn a_nocloud_disk_sets_address_token_and_cluster_key_only_if_enabled() {
        for (file_system, setting) in [("iso", "nocloud"), ("vfat", "nocloud"), ("iso", "off")] {
            let lab = Lab::new().unwrap();
            let disk = Device::new("seed", DeviceKind::Disk(seed(&lab, file_system)));
            let config = lab
                .machine()
                .with_device(disk)
                .memory_mib(form::TIGHT_MEMORY_MIB);
            let mut guest =
                Guest::boot_plain(&config.setting(&format!("cloud={setting}"))).unwrap();

            let is_member = !guest
                .try_run("cluster status")
                .unwrap()
                .1
                .contains("boot with");
            assert_eq!(is_member, setting != "off");

            if is_member {
                guest
                    .wait_until_reachable(&lab, IpAddr::V4(ADDRESS))
                    .unwrap();
                let url = format!("http://{ADDRESS}/api/v1/version");
                let version = lab
                    .run(
                        "curl",
                        &["-fsS", "--oauth2-bearer", "change-this-token", &url],
                    )
                    .unwrap();
                assert!(version.contains("node7"), "{version}");
            }
        }
    }

    #[test]
    #[ignore = "the test of NoCloud disks is the short form"]
    fn libvirt_boots_a_node_and_uses_its_agent() {
        let lab = Lab::new().unwrap();
        let directory = lab.scratch_dir().path();
        seed(&lab, "iso");
        let kernel = kernel::ensure_built(BuildProfile::Release).unwrap();
        let files = image::BootFiles::new(&kernel, "").unwrap();
        image::build_qcow2(files, &directory.join("node7.qcow2")).unwrap();
        let domain = example(&lab, "libvirt.xml");
        let text = fs::read_to_string(&domain)
            .unwrap()
            .replace("'kvm'", "'qemu'");
        let text = text.replace("type='network'><source network='default'/>", "type='user'>");
        fs::write(&domain, text).unwrap();

        let mut command = lab.namespace().command("unshare").unwrap();
        command.args(["--pid", "--kill-child", "--mount-proc", "bash"]);
        command
            .arg(workspace::root().join("tests/clients/libvirt/drive.sh"))
            .arg(directory);
        let output = process::checked_output(&mut command, WITHIN).unwrap();
        println!("{output}");
        assert!(output.contains("RayOS") && output.contains(": node7"));
    }
}
