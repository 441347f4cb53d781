//! The test services echo, discard and chargen, and sets of them.

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum TestService {
        Echo => "echo",
        Discard => "discard",
        Chargen => "chargen",
    }
}

impl TestService {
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
            let service = TestService::parse(name);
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
