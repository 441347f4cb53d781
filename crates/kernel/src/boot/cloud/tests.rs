//! Tests of cloud-init's formats, and of malformed texts and disks.

use super::settings::to_settings;
use super::volume;
use rayos_base::prng::Prng;
use std::string::String;
use std::vec::Vec;

const USER: &str = "#cloud-config
hostname: node7 # a comment
write_files:
- path: /etc/motd
  content: |
    rayos:
      token: not-this-one
rayos:
  token: 'correct#horse'
  peers:
  - 10.0.0.3
  - fd00::3
  dns: [10.0.0.9, \"10.0.0.8\"]
  alert: [\"a,uptime>1s\", \"b,uptime>2s\"]
  cluster-key: two words
";
const VERSION_2: &str = "network:
  version: 2
  ethernets:
    ens3:
      addresses:
        - fd00::7/64
        - 10.0.0.7/24
      routes:
        - {to: 10.9.0.0/16, via: 10.0.0.2}
        - to: default
          via: 10.0.0.1
      nameservers:
        addresses: [10.0.0.9,
                    10.0.0.8]
    ens4:
      addresses: [192.168.0.7/24]
";
const VERSION_1: &str = "version: 1\r
config:\r
    - type: physical\r
      name: eth0\r
      subnets:\r
      - type: static\r
        address: '10.0.0.7'\r
        netmask: '255.255.255.0'\r
        gateway: '10.0.0.1'\r
    - type: nameserver\r
      address:\r
      - '10.0.0.9'\r
      - '10.0.0.8'\r
";
const JSON: &str = r#"{"version":2,"ethernets":{"a":{"addresses":["10.0.0.7/24"],
  "gateway4":"10.0.0.1","nameservers":{"addresses":["10.0.0.9","10.0.0.8"]}}}}"#;

fn settings_of(files: [&str; 3]) -> Result<String, &'static str> {
    Ok(to_settings(&files.map(String::from))?.join(" "))
}

#[test]
fn a_byte_order_mark_and_underscores_are_accepted() {
    let user = "\u{feff}#cloud-config\nrayos:\n  cluster_key: secret\n";
    assert_eq!(settings_of(["", "", user]).unwrap(), "cluster-key=secret");
}

#[test]
fn authorized_keys_become_settings() {
    let user =
        "#cloud-config\nssh_authorized_keys:\n- ssh-ed25519 AAAA me@home\n- 'ssh-rsa BBBB'\n";
    assert_eq!(
        settings_of(["", "", user]).unwrap(),
        "ssh-key=AAAA ssh-key=BBBB"
    );
}

#[test]
fn user_data_names_the_node_and_gives_settings() {
    let meta = "{\n\"instance-id\": \"i\",\n\"local-hostname\": \"other\"\n}";
    assert_eq!(settings_of([meta, "", ""]).unwrap(), "name=other");
    assert_eq!(
        settings_of([meta, "", USER]).unwrap(),
        "name=node7 token=correct#horse peers=10.0.0.3,fd00::3 dns=10.0.0.9,10.0.0.8 \
         alert=a,uptime>1s alert=b,uptime>2s cluster-key="
    );
    assert!(settings_of([meta, "", "#!/bin/sh\n"]).is_err());
}

#[test]
fn every_form_of_a_network_config_gives_the_same_address() {
    for text in [VERSION_1, VERSION_2, JSON] {
        let expected = "ip=10.0.0.7/24 gateway=10.0.0.1 dns=10.0.0.9,10.0.0.8";
        assert_eq!(settings_of(["", text, ""]).unwrap(), expected, "{text}");
    }
    let dhcp = "version: 2\nethernets:\n  eth0: {dhcp4: true}\n";
    assert_eq!(settings_of(["", dhcp, ""]).unwrap(), "ip=dhcp");
}

#[test]
fn no_text_panics_or_hangs() {
    let mut prng = Prng::new(1);
    let signs: Vec<char> = "-:#[]{},'\"\\\n\t ü".chars().collect();
    for text in [USER, VERSION_1, VERSION_2, JSON].repeat(1000) {
        let mut letters: Vec<char> = text.chars().collect();
        for _ in 0..prng.below(30) {
            let at = prng.below(letters.len() as u64) as usize;
            letters[at] = signs[prng.below(signs.len() as u64) as usize];
        }
        let text: String = letters.into_iter().collect();
        let is_yaml = rayos_yaml::parse(&text).is_ok();
        assert_eq!(settings_of([&text, &text, ""]).is_ok(), is_yaml);
    }
    for fragment in ["[", "- ", "{a: "] {
        let error = settings_of([&fragment.repeat(16_000), "", ""]).unwrap_err();
        assert!(error.starts_with("meta-data is not valid YAML"));
    }
}

#[test]
fn an_iso_of_random_bytes_gives_no_files_or_an_error() {
    let mut prng = Prng::new(1);
    for _ in 0..2000 {
        let found = volume::read_files(1000, &mut |number| {
            // Fill the sector mostly with zeroes, so that the sizes in it are small enough for the data to be read.
            let mut sector = [0; 512].map(|_| {
                if prng.one_in(3) {
                    prng.below(80) as u8
                } else {
                    0
                }
            });
            if number == 64 {
                sector[..6].copy_from_slice(b"\x01CD001");
                sector[40..72].copy_from_slice(std::format!("{:32}", "CIDATA").as_bytes());
            }
            Some(sector)
        });
        assert!(found.is_some_and(|it| it.is_err() || it == Ok(Default::default())));
    }
}
