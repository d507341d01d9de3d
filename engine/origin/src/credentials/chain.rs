//! Selects the one source that the settings, the environment and the profile files configure.
//! Selection makes no request, so a source that fails is never replaced by another identity.

use std::path::PathBuf;

use super::environment::Environment;
use super::profiles::{Profile, Profiles};
use super::sso::Sso;
use super::sts::{Role, Sts};
use crate::SigningKey;

/// Roles in a `source_profile` chain. Each costs one STS request.
const ROLES_MAX: usize = 8;
const KEY_VARIABLES: [&str; 4] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN"];
const KEY_SETTINGS: [&str; 4] =
    ["aws_access_key_id", "aws_secret_access_key", "aws_session_token", "aws_security_token"];
const SSO_SETTINGS: [&str; 3] = ["sso_session", "sso_start_url", "sso_role_name"];

/// What to do when no source is configured and the machine has no role.
pub(super) const NO_SOURCE_HINT: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, a \
    profile, a web identity token or an instance role, or give the keys in the configuration";

/// How to get a key. Two plans differ if a relevant part of the files has changed.
#[derive(PartialEq)]
pub(super) struct Plan {
    /// Names the source in logs and errors.
    pub(super) name: String,
    pub(super) source: Source,
    /// Assumed in this order, starting with the source's key.
    pub(super) roles: Vec<Role>,
    pub(super) sts: Sts,
}

/// Where the first key comes from.
#[derive(PartialEq)]
pub(super) enum Source {
    Keys(SigningKey),
    Process { command: String },
    Sso(Sso),
    WebIdentity { role: Role, token_file: PathBuf },
    Container { url: String, token: Option<String>, token_file: Option<PathBuf> },
    Instance { url: String },
}

/// The inputs of the selection.
pub(super) struct Chain {
    environment: Environment,
    profile: Option<String>,
    region: String,
    /// Once set, a profile that disappears, as during a rewrite of its file, is an error.
    has_used_profile: bool,
}

impl Chain {
    pub(super) fn new(environment: Environment, profile: Option<String>, region: &str) -> Chain {
        Chain { environment, profile, region: region.to_owned(), has_used_profile: false }
    }

    /// Reads the files again and selects the source.
    pub(super) async fn plan(&mut self) -> Result<Plan, String> {
        let environment = &self.environment;
        if self.profile.is_none()
            && let Some(source) = environment_keys(environment)?
        {
            let sts = Sts::new(environment, None, None, &self.region);
            return Ok(Plan { name: "the environment".to_owned(), source, roles: Vec::new(), sts });
        }
        let selected = self.profile.as_deref().or_else(|| environment.profile());
        let name = selected.unwrap_or("default");
        let in_profile = |cause| format!("profile {name:?}: {cause}");
        let profiles = Profiles::read(environment).await.map_err(in_profile)?;
        let is_required = selected.is_some() || self.has_used_profile;
        let profile = match profiles.get(name) {
            Err(cause) if is_required => return Err(in_profile(cause)),
            found => found.unwrap_or_default(),
        };
        let endpoint = profiles.sts_endpoint(profile);
        let sts = Sts::new(environment, profile.get("region"), endpoint, &self.region);
        if let Some((source, roles)) = follow(environment, &profiles, name).map_err(in_profile)? {
            let name = format!("profile {name:?}");
            self.has_used_profile = true;
            return Ok(Plan { name, source, roles, sts });
        }
        // AWS_PROFILE may name a profile for its region alone, beside a web identity.
        let is_exclusive = self.profile.is_some() || self.has_used_profile;
        let (name, source) = if !is_exclusive && let Some(source) = web_identity(environment)? {
            ("web identity", source)
        } else if is_required {
            return Err(in_profile(NO_CREDENTIALS.to_owned()));
        } else if let Some(source) = container(environment) {
            ("the container endpoint", source)
        } else {
            let none = || format!("none were found; {NO_SOURCE_HINT}");
            ("instance metadata", instance(environment, profile).ok_or_else(none)?)
        };
        Ok(Plan { name: name.to_owned(), source, roles: Vec::new(), sts })
    }

    /// Selects the source as if there were no profile files.
    pub(super) fn plan_without_profiles(&self) -> Result<Plan, String> {
        let environment = &self.environment;
        let (name, source) = if let Some(source) = environment_keys(environment)? {
            ("the environment", source)
        } else if let Some(source) = web_identity(environment)? {
            ("web identity", source)
        } else if let Some(source) = container(environment) {
            ("the container endpoint", source)
        } else {
            let none = || format!("none were found; {NO_SOURCE_HINT}");
            ("instance metadata", instance(environment, Profile::default()).ok_or_else(none)?)
        };
        let sts = Sts::new(environment, None, None, &self.region);
        Ok(Plan { name: name.to_owned(), source, roles: Vec::new(), sts })
    }
}

const NO_CREDENTIALS: &str = "it has no credentials; add aws_access_key_id and \
    aws_secret_access_key, role_arn or credential_process";

/// Follows `source_profile` from a profile to its source. `None` if it configures no credentials.
fn follow(
    environment: &Environment,
    profiles: &Profiles,
    first: &str,
) -> Result<Option<(Source, Vec<Role>)>, String> {
    let Ok(mut profile) = profiles.get(first) else { return Ok(None) };
    let (mut roles, mut prefix) = (Vec::new(), String::new());
    while roles.len() <= ROLES_MAX {
        let next = step(environment, profiles, profile, !roles.is_empty());
        match next.map_err(|it| prefix.clone() + &it)? {
            Step::Nothing if roles.is_empty() => return Ok(None),
            Step::Nothing => return Err(prefix + NO_CREDENTIALS),
            Step::Source(source, role) => {
                return Ok(Some((source, role.into_iter().chain(roles).collect())));
            }
            Step::Role(role, source_profile) => {
                roles.insert(0, role);
                prefix = format!("source_profile {source_profile:?}: ");
                profile = profiles.get(source_profile).map_err(|it| prefix.clone() + &it)?;
            }
        }
    }
    Err(format!(
        "source_profile forms a loop or a chain of more than {ROLES_MAX} roles; end it at a profile with credentials"
    ))
}

/// The result of reading one profile in a chain.
enum Step<'a> {
    Nothing,
    /// A source, and the role to assume with its key.
    Source(Source, Option<Role>),
    /// A role to assume with the key of the named profile.
    Role(Role, &'a str),
}

fn step<'a>(
    environment: &Environment,
    profiles: &Profiles,
    profile: Profile<'a>,
    is_source_profile: bool,
) -> Result<Step<'a>, String> {
    // Keys end a chain, which lets a profile be its own `source_profile`.
    let ends_chain = is_source_profile && profile.get(KEY_SETTINGS[0]).is_some();
    let Some(arn) = profile.get("role_arn").filter(|_| !ends_chain) else {
        let mut of_role = ["source_profile", "credential_source", "web_identity_token_file"].iter();
        if !ends_chain && let Some(setting) = of_role.find(|name| profile.get(name).is_some()) {
            return Err(format!("it has {setting} but no role_arn; add the role to assume"));
        }
        let source = own_source(environment, profiles, profile)?;
        return Ok(source.map_or(Step::Nothing, |it| Step::Source(it, None)));
    };
    let role = Role::of_profile(arn, profile)?;
    if let Some(file) = profile.get("web_identity_token_file") {
        let token_file = environment.path(file);
        return Ok(Step::Source(Source::WebIdentity { role, token_file }, None));
    }
    match (profile.get("source_profile"), profile.get("credential_source")) {
        (Some(name), None) => Ok(Step::Role(role, name)),
        (None, Some(name)) => {
            Ok(Step::Source(credential_source(environment, profile, name)?, Some(role)))
        }
        _ => Err("role_arn needs exactly one of source_profile, credential_source and \
                  web_identity_token_file"
            .to_owned()),
    }
}

/// The source of a profile without a role. Keys from the two files are never mixed.
fn own_source(
    environment: &Environment,
    profiles: &Profiles,
    profile: Profile<'_>,
) -> Result<Option<Source>, String> {
    let keys_in = |file: Profile<'_>| keys(KEY_SETTINGS, KEY_SETTINGS.map(|name| file.get(name)));
    if let Some(source) = keys_in(Profile { config: None, ..profile })? {
        return Ok(Some(source));
    }
    if let Some(command) = profile.verbatim("credential_process") {
        return Ok(Some(Source::Process { command: command.to_owned() }));
    }
    let source = keys_in(Profile { credentials: None, ..profile })?;
    if source.is_none() && SSO_SETTINGS.iter().any(|name| profile.get(name).is_some()) {
        return Ok(Some(Source::Sso(Sso::of_profile(environment, profiles, profile)?)));
    }
    if source.is_none() && profile.get("login_session").is_some() {
        return Err("console sign-in is not supported; use another profile with \
            `credential_process = aws configure export-credentials --profile NAME`"
            .to_owned());
    }
    Ok(source)
}

fn credential_source(
    environment: &Environment,
    profile: Profile<'_>,
    name: &str,
) -> Result<Source, String> {
    let (source, problem) = match name.to_ascii_lowercase().as_str() {
        "environment" => (environment_keys(environment)?, "needs AWS_ACCESS_KEY_ID"),
        "ecscontainer" => (
            container(environment),
            "needs AWS_CONTAINER_CREDENTIALS_RELATIVE_URI or AWS_CONTAINER_CREDENTIALS_FULL_URI",
        ),
        "ec2instancemetadata" => {
            (instance(environment, profile), "is turned off by AWS_EC2_METADATA_DISABLED")
        }
        _ => (None, "is unknown; use Environment, EcsContainer or Ec2InstanceMetadata"),
    };
    source.ok_or_else(|| format!("credential_source {name:?} {problem}"))
}

fn environment_keys(environment: &Environment) -> Result<Option<Source>, String> {
    keys(KEY_VARIABLES, KEY_VARIABLES.map(|name| environment.get(name)))
}

/// Static keys from an access key, a secret key and a token under either of its names.
fn keys(names: [&str; 4], values: [Option<&str>; 4]) -> Result<Option<Source>, String> {
    let Some(present) = values.iter().position(Option::is_some) else { return Ok(None) };
    let [Some(access_key), Some(secret_key), token, old_token] = values else {
        let (present, missing) = (names[present], names[usize::from(present == 0)]);
        return Err(format!("{present} is set but {missing} is not; set both or neither"));
    };
    Ok(Some(Source::Keys(SigningKey {
        access_key: access_key.to_owned(),
        secret_key: secret_key.to_owned(),
        session_token: token.or(old_token).map(str::to_owned),
    })))
}

fn web_identity(environment: &Environment) -> Result<Option<Source>, String> {
    match (environment.get("AWS_ROLE_ARN"), environment.get("AWS_WEB_IDENTITY_TOKEN_FILE")) {
        (None, None) => Ok(None),
        (Some(arn), Some(file)) => Ok(Some(Source::WebIdentity {
            role: Role::new(arn, environment.get("AWS_ROLE_SESSION_NAME")),
            token_file: environment.path(file),
        })),
        _ => Err("web identity needs AWS_ROLE_ARN and AWS_WEB_IDENTITY_TOKEN_FILE, but only one \
                  is set; set both or neither"
            .to_owned()),
    }
}

fn container(environment: &Environment) -> Option<Source> {
    let url = match environment.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        Some(path) => format!("http://169.254.170.2/{}", path.trim_start_matches('/')),
        None => environment.get("AWS_CONTAINER_CREDENTIALS_FULL_URI")?.to_owned(),
    };
    let token = environment.get("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(str::to_owned);
    let token_file = environment.get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE").map(PathBuf::from);
    Some(Source::Container { url, token, token_file })
}

fn instance(environment: &Environment, profile: Profile<'_>) -> Option<Source> {
    if environment.is_true("AWS_EC2_METADATA_DISABLED") {
        return None;
    }
    let url = (environment.get("AWS_EC2_METADATA_SERVICE_ENDPOINT"))
        .or_else(|| profile.get("ec2_metadata_service_endpoint"))
        .unwrap_or("http://169.254.169.254");
    Some(Source::Instance { url: url.trim_end_matches('/').to_owned() })
}
