//! The test services echo, discard and chargen, and sets of them.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TestService {
    Echo,
    Discard,
    Chargen,
}

impl TestService {
    pub const ALL: [Self; 3] = [Self::Echo, Self::Discard, Self::Chargen];

    pub fn of(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|service| service.name() == name)
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Echo => "echo",
            Self::Discard => "discard",
            Self::Chargen => "chargen",
        }
    }

    pub const fn port(self) -> u16 {
        match self {
            Self::Echo => 7,
            Self::Discard => 9,
            Self::Chargen => 19,
        }
    }
}

/// The set of enabled services.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TestServiceSet([bool; TestService::ALL.len()]);

impl TestServiceSet {
    pub const NONE: Self = Self([false; TestService::ALL.len()]);

    pub const fn contains(self, service: TestService) -> bool {
        self.0[service as usize]
    }

    pub const fn with(mut self, service: TestService, is_enabled: bool) -> Self {
        self.0[service as usize] = is_enabled;
        self
    }

    /// Parses `off` or a comma-separated list of names.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let mut set = Self::NONE;
        if text == "off" {
            return Ok(set);
        }
        for name in text.split(',') {
            let service = TestService::of(name);
            let service = service
                .ok_or("must be off, or a comma-separated list of echo, discard and chargen")?;
            set = set.with(service, true);
        }
        Ok(set)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_names_is_a_set() {
        let set = TestServiceSet::parse("chargen,echo").unwrap();
        assert!(
            set.contains(TestService::Echo)
                && set.contains(TestService::Chargen)
                && !set.contains(TestService::Discard)
        );
        for text in ["", "echo,", "daytime", "echo discard"] {
            assert!(TestServiceSet::parse(text).is_err(), "{text}");
        }
    }
}
