//! Tests of the lab itself, on which the network tests depend.

use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;

use rayos_tests::lab::Lab;
use rayos_tests::lab::dhcp_server::DhcpServer;
use xtask::namespace::Namespace;

#[test]
fn a_namespace_isolates_interfaces_and_ports() {
    let namespace = Namespace::new().unwrap();
    namespace.add_tap("tap7").unwrap();
    assert!(namespace.run_ip("link show").unwrap().contains("tap7"));
    assert!(!Path::new("/sys/class/net/tap7").exists());
    // Avoid 127.0.0.1, where another test may be listening on the same port.
    let listener = namespace
        .run_inside(|| TcpListener::bind((Ipv4Addr::new(127, 0, 0, 77), 0)))
        .unwrap()
        .unwrap();
    let address = listener.local_addr().unwrap();
    assert!(TcpStream::connect(address).is_err());
    namespace
        .run_inside(|| TcpStream::connect(address))
        .unwrap()
        .unwrap();
}

#[test]
fn a_lab_is_cleaned_up_after_a_panic() {
    let holder = std::thread::spawn(|| {
        let lab = Lab::new().unwrap();
        let file = lab.namespace().proc_path().to_path_buf();
        let directory = lab.scratch_dir().path().to_path_buf();
        let _server = DhcpServer::dnsmasq(&lab, 120, &[]).unwrap();
        std::panic::panic_any((file, directory));
    });
    let left = holder.join().unwrap_err();
    let (file, directory) = left
        .downcast_ref::<(std::path::PathBuf, std::path::PathBuf)>()
        .unwrap();
    assert!(!file.exists() && !directory.exists());
}

#[test]
fn a_failed_command_in_a_namespace_is_reported() {
    let error = Namespace::new().unwrap().run_ip("link set nothing up");
    let error = error.unwrap_err().to_string();
    assert!(error.contains("ip link set nothing up fails"), "{error}");
}

mod interop {
    use std::time::Duration;

    use rayos_tests::lab::BRIDGE;

    use super::*;

    const SERVED_WITHIN: Duration = Duration::from_secs(60);

    /// Requests a lease with busybox's udhcpc, on an interface attached to the bridge.
    fn take_lease(lab: &Lab) -> String {
        lab.namespace()
            .run_ip("link add client0 type veth peer name plug0")
            .unwrap();
        lab.namespace()
            .run_ip(&format!("link set plug0 master {BRIDGE} up"))
            .unwrap();
        lab.namespace().run_ip("link set client0 up").unwrap();
        let arguments = "udhcpc -i client0 -f -q -n -t30 -s /bin/true".split(' ');
        let output = lab.try_run("busybox", &Vec::from_iter(arguments)).unwrap();
        assert!(output.success, "{}", output.stderr);
        output.stderr + &output.stdout
    }

    #[test]
    fn both_servers_grant_and_log_leases() {
        for name in ["dnsmasq", "udhcpd"] {
            let lab = Lab::new().unwrap();
            let mut dhcp = match name {
                "dnsmasq" => DhcpServer::dnsmasq(&lab, 120, &[]).unwrap(),
                _ => DhcpServer::udhcpd(&lab, 30, "").unwrap(),
            };
            let output = take_lease(&lab);
            assert!(output.contains("lease of 10.77.0."), "{name}: {output}");
            let expected = match name {
                "dnsmasq" => "DHCPACK(bridge0) 10.77.0.",
                _ => "sending ACK to 10.77.0.",
            };
            dhcp.server.wait_for_log(expected, SERVED_WITHIN).unwrap();
        }
    }
}
