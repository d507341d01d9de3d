//! What an AWS profile says about where S3 is: its endpoint, region and addressing style.
//! Settings, options and variables take precedence, which is left to the callers.

use std::path::PathBuf;

use super::environment::Environment;
use super::ini;
use super::profiles::Profiles;

/// The part of a profile that is not about credentials.
#[derive(Clone, Debug, Default)]
pub struct ProfileAddress {
    pub name: String,
    /// `endpoint_url` for `s3` in its `services` section, or else its own.
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// Whether `addressing_style` under `s3` is `virtual`.
    pub is_virtual_host: bool,
    pub is_fips: bool,
    pub is_dual_stack: bool,
}

impl ProfileAddress {
    /// Reads the named profile, or the one that the variables select. It blocks on the files. A profile that cannot be
    /// read is empty here; the lookup of its credentials reports why.
    pub fn read(name: Option<&str>, variables: &[(String, String)]) -> ProfileAddress {
        let home = variables.iter().find(|(name, _)| name == "HOME");
        let home = home.map(|(_, path)| PathBuf::from(path));
        Self::find(name, &Environment::new(variables.iter().cloned(), home)).unwrap_or_default()
    }

    /// Like [`ProfileAddress::read`], with the environment variables of this process.
    pub fn of_process(name: Option<&str>) -> ProfileAddress {
        Self::find(name, &Environment::of_process()).unwrap_or_default()
    }

    fn find(name: Option<&str>, environment: &Environment) -> Option<ProfileAddress> {
        let name = name.or_else(|| environment.profile()).unwrap_or("default");
        let profiles = Profiles::read_blocking(environment).ok()?;
        let profile = profiles.get(name).ok()?;
        let is_true = |setting: &str| {
            let variable = environment.get(&format!("AWS_{}", setting.to_ascii_uppercase()));
            variable.or(profile.get(setting)).is_some_and(|it| it.eq_ignore_ascii_case("true"))
        };
        let endpoint = profiles.service_endpoint(profile, "s3").or(profile.get("endpoint_url"));
        let endpoint = endpoint.filter(|_| !is_true("ignore_configured_endpoint_urls"));
        let style = profile.verbatim("s3").and_then(|s3| ini::nested(s3, "addressing_style"));
        Some(ProfileAddress {
            name: name.to_owned(),
            endpoint: endpoint.map(str::to_owned),
            region: profile.get("region").map(str::to_owned),
            is_virtual_host: style == Some("virtual"),
            is_fips: is_true("use_fips_endpoint"),
            is_dual_stack: is_true("use_dualstack_endpoint"),
        })
    }
}
