//! Operators log in by SSH while memory or sessions are exhausted.

use super::lab::{Lab, Stream};
use aes_gcm::Aes256Gcm;
use aes_gcm::aead::{AeadInOut, KeyInit};
use ed25519_dalek::{Signer, SigningKey};
use rayos_base::digest::sha256;
use rayos_ssh::HostKey;

const VERSION: &[u8] = b"SSH-2.0-test";
const CIPHER: &[u8] = b"aes256-gcm@openssh.com";
const ED25519: &[u8] = b"ssh-ed25519";

/// Just enough of a client to start shells, and to read what they answer.
pub struct Client {
    pub stream: Stream,
    /// The cipher and its next nonce.
    cipher: Option<(Aes256Gcm, u128)>,
    /// The same for the server's packets.
    server_cipher: Option<(Aes256Gcm, u128)>,
    /// The start of a packet of the server.
    received: Vec<u8>,
}

pub fn strings(parts: &[&[u8]]) -> Vec<u8> {
    let encode = |it: &&[u8]| [&(it.len() as u32).to_be_bytes(), *it].concat();
    parts.iter().flat_map(encode).collect()
}

fn take_string<'a>(bytes: &mut &'a [u8]) -> &'a [u8] {
    let length = u32::from_be_bytes(bytes.split_off(..4).unwrap().try_into().unwrap());
    bytes.split_off(..length as usize).unwrap()
}

fn take_payload<'a>(bytes: &mut &'a [u8]) -> &'a [u8] {
    let packet = take_string(bytes);
    &packet[1..packet.len() - usize::from(packet[0])]
}

impl Client {
    pub fn send(&mut self, lab: &mut Lab, payload: &[&[u8]]) {
        let payload = payload.concat();
        let unpadded = payload.len() + if self.cipher.is_some() { 1 } else { 5 };
        let padding = vec![0; 32 - unpadded % 16];
        let mut packet = strings(&[&[&[padding.len() as u8][..], &payload, &padding].concat()]);
        if let Some((aes, counter)) = &mut self.cipher {
            let nonce: [u8; 12] = *counter.to_be_bytes().last_chunk().unwrap();
            let (length, body) = packet.split_at_mut(4);
            let tag = aes.encrypt_inout_detached(&nonce.into(), length, body.into());
            packet.extend_from_slice(&tag.unwrap());
            *counter += 1;
        }
        lab.send(self.stream, packet);
        lab.wait_ms(30);
    }

    /// Takes the next bytes from the server, and returns the payloads of the packets that they complete.
    pub fn decrypt(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.received.extend(bytes);
        let mut bytes = &self.received[..];
        let (aes, counter) = self.server_cipher.as_mut().unwrap();
        let mut payloads = Vec::new();
        while let Some(length) = bytes.first_chunk::<4>()
            && bytes.len() >= 4 + u32::from_be_bytes(*length) as usize + 16
        {
            let mut body = take_string(&mut bytes).to_vec();
            let tag: [u8; 16] = bytes.split_off(..16).unwrap().try_into().unwrap();
            let nonce: [u8; 12] = *counter.to_be_bytes().last_chunk().unwrap();
            aes.decrypt_inout_detached(
                &nonce.into(),
                length,
                body.as_mut_slice().into(),
                &tag.into(),
            )
            .unwrap();
            *counter += 1;
            payloads.extend(&body[1..body.len() - usize::from(body[0])]);
        }
        self.received = bytes.to_vec();
        payloads
    }

    pub fn open(&mut self, lab: &mut Lab, channel: u32, program: &[u8], arguments: &[&[u8]]) {
        let [channel, size] = [channel, 32_768].map(u32::to_be_bytes);
        self.send(
            lab,
            &[&[90], &strings(&[b"session"]), &channel, &size, &size],
        );
        self.send(
            lab,
            &[
                &[98],
                &channel,
                &strings(&[program]),
                &[0],
                &strings(arguments),
            ],
        );
    }

    /// Returns the session identifier (RFC 8731).
    fn exchange_keys(&mut self, lab: &mut Lab) -> [u8; 32] {
        let kex = b"curve25519-sha256";
        let none = b"none";
        let lists = strings(&[kex, ED25519, CIPHER, CIPHER, b"", b"", none, none, b"", b""]);
        let offer = [&[20; 17][..], &lists, &[0; 5]].concat();

        // With the base point as our public key, the shared secret is the server's public key.
        let ours = [&[9][..], &[0; 31]].concat();
        lab.send(self.stream, [VERSION, b"\r\n"].concat());
        self.send(lab, &[&offer]);
        self.send(lab, &[&[30], &strings(&[&ours])]);

        let received = lab.receive(self.stream);
        let rest = received.strip_prefix(b"SSH-2.0-RayOS\r\n");
        let mut rest = rest.expect("the connection was refused");
        let their_offer = take_payload(&mut rest);
        let mut reply = &take_payload(&mut rest)[1..];
        let host = take_string(&mut reply);
        let theirs = take_string(&mut reply);

        let mut secret = [&[0], theirs].concat();
        while secret[0] == 0 && secret[1] < 0x80 {
            secret.remove(0);
        }
        let secret = strings(&[&secret]);
        let greetings = strings(&[VERSION, b"SSH-2.0-RayOS", &offer, their_offer]);
        let session = sha256(&[&greetings, &strings(&[host, &ours, theirs]), &secret]);

        self.send(lab, &[&[21]]);
        let derive = |letters: [&[u8]; 2]| {
            let [nonce, key] = letters.map(|it| sha256(&[&secret, &session, it, &session]));
            let nonce = u128::from_be_bytes(*nonce.first_chunk().unwrap()) >> 32;
            (Aes256Gcm::new(&key.into()), nonce)
        };
        self.cipher = Some(derive([b"A", b"C"]));
        self.server_cipher = Some(derive([b"B", b"D"]));
        session
    }
}

pub fn fingerprint(user: u8) -> String {
    HostKey::new(&[user; 32]).fingerprint().to_string()
}

pub fn log_in(lab: &mut Lab, user: u8, shells: u32) -> Client {
    let mut client = Client {
        stream: lab.request(0, 22, ""),
        cipher: None,
        server_cipher: None,
        received: Vec::new(),
    };
    let session = client.exchange_keys(lab);
    client.send(lab, &[&[5], &strings(&[b"ssh-userauth"])]);
    let key = SigningKey::from_bytes(&[user; 32]);
    let method = strings(&[b"me", b"ssh-connection", b"publickey"]);
    let blob = strings(&[ED25519, key.verifying_key().as_bytes()]);
    let request = [vec![50], method, vec![1], strings(&[ED25519, &blob])].concat();
    let signature = key.sign(&[strings(&[&session]), request.clone()].concat());
    let signature = strings(&[ED25519, &signature.to_bytes()]);
    client.send(lab, &[&request, &strings(&[&signature])]);
    for channel in 0..shells {
        client.open(lab, channel, b"shell", &[]);
    }
    client
}

fn boot() -> Lab {
    let [first, second] = [1, 2].map(fingerprint);
    Lab::boot(&[&format!("ssh-key={first} ssh-key={second}")])
}

/// The number of open shells for each SSH key.
fn shells(lab: &mut Lab) -> [usize; 2] {
    let sessions = lab.run("ssh sessions");
    [1, 2].map(fingerprint).map(|key| {
        let rows = sessions.lines().filter(|row| row.contains(&key[..20]));
        rows.map(|row| row.matches("shell").count()).sum()
    })
}

#[test]
fn one_key_cannot_keep_another_out() {
    for (connections, each) in [(16, 1), (2, 8)] {
        let mut lab = boot();
        (0..=connections).for_each(|_| _ = log_in(&mut lab, 1, each));
        assert_eq!(shells(&mut lab), [16, 0]);
        log_in(&mut lab, 2, 1);
        assert_eq!(shells(&mut lab), [16 - each as usize, 1]);
    }
}

#[test]
fn each_key_gets_a_session_without_spare_memory_and_during_a_flood() {
    let mut lab = boot();
    let heap = lab.world.machine(0).heap;
    heap.set_free_bytes(16 << 20);
    let spare = lab.world.kernel(0).cx().spare_heap_bytes();
    heap.set_free_bytes((16 << 20) - spare - (200 << 10));
    assert_eq!(lab.world.kernel(0).cx().spare_heap_bytes(), 0);
    for _ in 0..40 {
        lab.request(0, 22, "SSH-2.0-flood\r\n\0\0\x1f\x04");
    }
    log_in(&mut lab, 1, 4);
    log_in(&mut lab, 2, 1);
    assert_eq!(shells(&mut lab), [1, 1]);
}
