//! Malformed messages and random inputs in every client state.

use crate::*;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use std::vec::Vec;

const PACKETS: usize = 100_000;
const SENDER: DhcpSource = DhcpSource {
    hardware_address: [2, 0, 0, 0, 0, 9],
    address: Ipv4Addr::new(10, 0, 0, 1),
};

/// A plausible random reply to the client's latest message.
fn answer(request: &DhcpMessage, prng: &mut Prng) -> Vec<u8> {
    use DhcpMessageType::{Ack, Discover, Nak, Offer};
    let kind = match request.kind {
        Discover => Offer,
        _ => [Offer, Ack, Ack, Nak][prng.below(4) as usize],
    };
    let mut message = DhcpMessage::new(kind, request.transaction, request.hardware_address);
    message.your_address = Ipv4Addr::new(10, 0, 0, 2 + prng.below(3) as u8);
    message.server = Some(SENDER.address);
    message.lease_seconds = Some(5 + prng.below(100) as u32);
    let parameters = &mut message.parameters;
    parameters.subnet_mask = Some(Ipv4Addr::new(255, 255, 255, 0));
    parameters.routers.push(SENDER.address).unwrap();
    parameters.name_servers.push(SENDER.address).unwrap();
    let domain = LeaseName::truncated("lan.test");
    parameters.domain_name = domain.clone();
    parameters.search_domains.push(domain).unwrap();
    super::wire::emitted(&message)
}

/// Steps the client, checks its invariants, and stores the last message that it sent in `request`.
fn step(client: &mut DhcpClient, now: Instant, input: DhcpInput<'_>, request: &mut DhcpMessage) {
    let mut out = DhcpOutputs::new();
    client.step(now, input, &mut out);
    assert_eq!(out.refused_count(), 0);
    while let Some(output) = out.pop() {
        if let DhcpOutput::SendDatagram { repr, .. } = output {
            assert!(repr.emit(&mut [0; CLIENT_MESSAGE_BYTES_MAX]).is_ok());
            *request = repr;
        }
    }
    let view = client.view();
    let is_expired = view.lease.is_some_and(|lease| lease.times.is_expired(now));
    assert_eq!(is_expired, view.is_lease_expired);
}

fn mutate(bytes: &mut Vec<u8>, prng: &mut Prng) {
    for _ in 0..prng.below(6) {
        let offset = prng.below(bytes.len() as u64) as usize;
        // Most mutations target the options, which carry most of the meaning.
        let offset = if prng.one_in(4) {
            offset
        } else {
            offset.max(HEADER_BYTES - 4).min(bytes.len() - 1)
        };
        match prng.below(5) {
            0 => bytes[offset] = prng.next_u64() as u8,
            1 => bytes[offset] ^= 1 << prng.below(8),
            2 => bytes[offset] = [0, 1, 52, 119, 121, 254, 255][prng.below(7) as usize],
            3 => bytes.truncate(offset.max(1)),
            _ => bytes.insert(offset, prng.next_u64() as u8),
        }
    }
}

#[test]
fn mutated_messages_break_no_invariant() {
    let mut prng = Prng::new(0xd4c9);
    let own = [2, 0, 0, 0, 0, 1];
    let mut client = DhcpClient::new(DhcpIdentity::new(own, own, 0, "fuzz"), 1);
    let mut now = Instant::from_nanos(1);
    let mut request = DhcpMessage::new(DhcpMessageType::Discover, 0, own);
    let mut states = std::collections::BTreeSet::new();

    for packet in 0..PACKETS {
        let mut bytes = answer(&request, &mut prng);
        mutate(&mut bytes, &mut prng);
        now = now + Duration::from_millis(prng.below(2_000));
        let input = match packet % 4 {
            _ if packet == 0 => DhcpInput::Start {
                previous_address: None,
            },
            _ if packet == 1 => DhcpInput::LinkUp,
            0 | 1 => DhcpInput::Timer,
            _ => DhcpInput::Datagram {
                bytes: &bytes,
                sender: SENDER,
            },
        };
        step(&mut client, now, input, &mut request);
        states.insert(client.view().state);
    }

    // Check that enough packets were accepted to reach the main states.
    for state in [
        "selecting",
        "requesting",
        "probing",
        "bound",
        "renewing",
        "init",
    ] {
        assert!(
            states.contains(state),
            "{state} was not reached: {states:?}"
        );
    }
    assert!(client.view().errors.nonzero().count() >= 12);
}

#[test]
fn random_inputs_break_no_invariant() {
    for seed in 0..200 {
        let mut prng = Prng::new(seed);
        let own = [2, 0, 0, 0, 0, 1];
        let mut client = DhcpClient::new(DhcpIdentity::new(own, own, 0, ""), seed);
        let mut now = Instant::from_nanos(1);
        let mut request = DhcpMessage::new(DhcpMessageType::Discover, 0, own);

        for _ in 0..300 {
            let bytes = answer(&request, &mut prng);
            now = now + Duration::from_millis(prng.below(3_000));
            let address = Ipv4Addr::new(10, 0, 0, 2 + prng.below(3) as u8);

            let input = match prng.below(30) {
                0 => DhcpInput::Start {
                    previous_address: Some(address),
                },
                1..=3 => DhcpInput::LinkUp,
                4 => DhcpInput::LinkDown,
                5 => DhcpInput::Renew,
                6 => DhcpInput::Release,
                7 => DhcpInput::Inform {
                    address: Some(address),
                },
                8 => DhcpInput::ArpSeen {
                    sender_mac: [9; 6],
                    sender_ip: address,
                    target_ip: Ipv4Addr::UNSPECIFIED,
                },
                9..=20 => DhcpInput::Datagram {
                    bytes: &bytes,
                    sender: SENDER,
                },
                _ => DhcpInput::Timer,
            };
            step(&mut client, now, input, &mut request);
        }
    }
}
