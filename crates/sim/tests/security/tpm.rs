//! The kernel's TPM client against the simulated TPM.

use rayos_base::digest::sha256;
use rayos_base::time::{Duration, Instant};
use rayos_base::token::Secret;
use rayos_base::tpm::TpmFault;
use rayos_sim::{SimTpm, TpmSettings};
use rayos_tpm::client::{Nonce, TpmClient, TpmClientState, TpmError, TpmJob, TpmOutput};
use rayos_tpm::codec::pcr::BankDigests;

const INDEX: u32 = 0x0180_5250;

struct Rig {
    client: TpmClient,
    tpm: SimTpm,
    now: Instant,
}

impl Rig {
    fn new(settings: TpmSettings) -> Self {
        Self {
            client: TpmClient::new([3; 32]),
            tpm: SimTpm::new(settings, 1),
            now: Instant::ZERO,
        }
    }

    fn ask(&mut self, job: TpmJob) -> Result<TpmOutput, TpmError> {
        let id = self.client.submit(job).unwrap();
        for _ in 0..1000 {
            self.client.step(self.now, Some(&mut self.tpm));
            if let Some((done, result)) = self.client.take_result() {
                assert_eq!(done, id);
                return result;
            }
            let next = self.client.next_deadline(self.now).expect("a deadline");
            self.now = next.max(self.now + Duration::from_nanos(1));
        }
        panic!("a job that is never answered");
    }

    fn extend(&mut self, pcr: u32, data: &[u8]) -> Result<TpmOutput, TpmError> {
        let digests = BankDigests {
            sha256: Some(sha256(&[data])),
            ..BankDigests::default()
        };
        self.ask(TpmJob::Extend { pcr, digests })
    }

    fn store(&mut self, owner: &str, data: u8) -> Result<TpmOutput, TpmError> {
        self.ask(TpmJob::NvStore {
            index: INDEX,
            owner: Secret::parse_external(owner).ok(),
            data: [data; 256],
        })
    }
}

fn owned_by(owner: &str) -> TpmSettings {
    TpmSettings {
        owner: owner.to_string(),
        ..TpmSettings::default()
    }
}

#[test]
fn extended_pcrs_are_read_back_and_lost_on_restart() {
    let mut rig = Rig::new(TpmSettings::default());
    assert_eq!(rig.extend(8, b"kernel"), Ok(TpmOutput::Extended));
    let expected = sha256(&[&[0; 32], &sha256(&[b"kernel"])]);
    let Ok(TpmOutput::Pcrs(report)) = rig.ask(TpmJob::ReadPcrs) else {
        panic!("no PCRs");
    };
    assert_eq!((report.values[8], report.values[9]), (expected, [0; 32]));
    assert_eq!(rig.tpm.pcr(8), Some(expected));
    assert_eq!(rig.client.identity.manufacturer.as_str(), "SIM");
    assert_eq!(rig.client.identity.vendor.as_str(), "simulated");
    assert_eq!(rig.client.facts.unwrap().interface, "simulated");
    rig.tpm.restart();
    // The client must fail once the PCRs have been reset.
    assert!(rig.ask(TpmJob::ReadPcrs).is_err());
    assert!(matches!(rig.client.state(), TpmClientState::Failed(_)));
}

#[test]
fn only_the_owner_writes_nv_memory_and_it_persists() {
    let mut rig = Rig::new(owned_by("hunter2"));
    let load = TpmJob::NvLoad { index: INDEX };
    let missing = Err(TpmError::NotStored { index: INDEX });
    assert_eq!(rig.ask(load.clone()), missing);
    for wrong in ["", "hunter3"] {
        assert!(matches!(rig.store(wrong, 1), Err(TpmError::Refused { .. })));
    }
    assert_eq!(rig.ask(load.clone()), missing);
    assert_eq!(
        rig.store("hunter2", 1),
        Ok(TpmOutput::NvStored { is_new: true })
    );
    assert_eq!(
        rig.store("hunter2", 2),
        Ok(TpmOutput::NvStored { is_new: false })
    );
    rig.tpm.restart();
    rig.client = TpmClient::new([4; 32]);
    let Ok(TpmOutput::NvLoaded(bytes)) = rig.ask(load.clone()) else {
        panic!("nothing loaded");
    };
    assert_eq!(&bytes[..], &[2; 256]);
    // Run more rounds than there are session slots, to show that no session leaks, even after a rejection.
    for _ in 0..10 {
        assert!(rig.store("hunter3", 3).is_err());
        assert!(rig.store("hunter2", 3).is_ok());
    }
}

#[test]
fn it_does_not_pretend_to_quote() {
    let mut rig = Rig::new(TpmSettings::default());
    let refused = rig.ask(TpmJob::Quote {
        nonce: Nonce::new(),
    });
    let sentence = refused.unwrap_err().to_string();
    assert_eq!(
        sentence,
        "CreatePrimary: the TPM does not support this command (code 0x143)"
    );
    assert_eq!(rig.client.state(), TpmClientState::Ready);
}

#[test]
fn fails_and_stalls_from_the_configured_command() {
    for from in 1..12 {
        let mut rig = Rig::new(TpmSettings {
            fails_from: Some(from),
            ..TpmSettings::default()
        });
        let results: Vec<_> = (0..12)
            .map(|_| rig.ask(TpmJob::Random { bytes: 8 }))
            .collect();
        assert!(results.last().unwrap().is_err(), "{from}");
        assert!(matches!(rig.client.state(), TpmClientState::Failed(_)));
        // Initialisation takes four commands.
        let good = results.iter().filter(|result| result.is_ok()).count() as u64;
        assert_eq!(good, from.saturating_sub(5));
    }

    let mut rig = Rig::new(TpmSettings {
        stalls_from: Some(6),
        ..TpmSettings::default()
    });
    assert!(rig.ask(TpmJob::Random { bytes: 8 }).is_ok());

    let before = rig.now;
    let stalled = rig.ask(TpmJob::Random { bytes: 8 });
    let waited_for = "answer";
    assert_eq!(
        stalled,
        Err(TpmError::Fault(TpmFault::TimedOut { waited_for }))
    );
    assert!(rig.now.since(before) >= Duration::from_millis(5000));

    rig.tpm.settings_mut().stalls_from = None;
    assert!(rig.ask(TpmJob::Random { bytes: 8 }).is_ok());
}
