//! `nilas config`: validates and explains a configuration with the server's own loader and table
//! of keys. It opens no connection; `doctor` does. Secrets are never printed.

use clap::{Args, Subcommand, ValueHint};
use nilas_config::{Config, Inputs, Key, Order, SettingId};
use serde_json::{Value, json};

use crate::cli::examples;
use crate::exit::{Exit, Failure, Report};
use crate::output::{self, Style, escape, json_text, wrap};

/// The layers of a configuration, as `nilas-server` takes them.
#[derive(Args)]
pub(crate) struct ConfigSource {
    /// The node's configuration file [env: NILAS_CONFIG]
    #[arg(long, short, value_name = "FILE", value_hint = ValueHint::FilePath)]
    config: Option<String>,
    /// Flags of nilas-server, such as --cache.data_bytes 8GiB
    #[arg(last = true)]
    server_flags: Vec<String>,
}

impl ConfigSource {
    pub(crate) fn new(file: &str, server_flags: Vec<String>) -> ConfigSource {
        ConfigSource { config: Some(file.to_owned()), server_flags }
    }

    /// Whether the user has named a file or given flags.
    pub(crate) fn is_given(&self) -> bool {
        let has_file = self.config.is_some() || std::env::var_os("NILAS_CONFIG").is_some();
        has_file || !self.server_flags.is_empty()
    }

    /// The configuration, or all of its errors.
    pub(crate) fn load(&self) -> Result<Box<Config>, Vec<String>> {
        self.load_without(&|_| false)
    }

    /// The same, as if the variables with some names were not set.
    pub(crate) fn load_without(
        &self,
        is_ignored: &dyn Fn(&str) -> bool,
    ) -> Result<Box<Config>, Vec<String>> {
        let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        let file = self.config.iter().map(|path| format!("--config={path}"));
        let variables = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
        let inputs = Inputs {
            arguments: file.chain(self.server_flags.iter().cloned()).collect(),
            variables: variables.filter(|(name, _)| !is_ignored(name)).collect(),
            cores: nilas_shards::available_cores(),
        };
        match nilas_config::load(&inputs) {
            Ok(Order::Run { config, .. }) => Ok(config),
            Ok(_) => Err(vec!["only settings may follow `--`, as --section.key VALUE".to_owned()]),
            Err(errors) => Err(errors.0.iter().map(ToString::to_string).collect()),
        }
    }

    /// Names the file, so that checking none by mistake is noticed.
    pub(crate) fn valid_text(&self) -> String {
        match self.config.clone().or_else(|| std::env::var("NILAS_CONFIG").ok()) {
            Some(file) => format!("{file} is valid"),
            None => {
                "no file given (--config); defaults, environment and flags are valid".to_owned()
            }
        }
    }
}

#[derive(Subcommand)]
pub(crate) enum ConfigCommand {
    /// Validate the file, environment and flags without starting a node
    #[command(after_help = examples(&["config check nilas.toml", "config check nilas.toml --show -- --server.shards 4"]))]
    Check {
        /// The same as --config
        #[arg(conflicts_with = "config", value_hint = ValueHint::FilePath)]
        file: Option<String>,
        /// Print every effective value and its source
        #[arg(long)]
        show: bool,
        #[command(flatten)]
        source: ConfigSource,
    },
    /// Describe a setting, with its default and effective value
    #[command(after_help = examples(&["config explain cache.data_bytes", "config explain disk --config nilas.toml"]))]
    Explain {
        /// A setting (section.key) or a section [default: all settings]
        key: Option<String>,
        #[command(flatten)]
        source: ConfigSource,
    },
}

impl ConfigCommand {
    pub(crate) fn run(self, json: bool) -> Result<Report, Failure> {
        match self {
            ConfigCommand::Check { file, show, source } => {
                Ok(check(&ConfigSource { config: file.or(source.config), ..source }, show, json))
            }
            ConfigCommand::Explain { key, source } => explain(key.as_deref(), &source, json),
        }
    }
}

fn check(source: &ConfigSource, show: bool, json: bool) -> Report {
    let loaded = source.load();
    let warnings: Vec<String> =
        loaded.iter().flat_map(|it| &it.warnings).map(ToString::to_string).collect();
    if !json {
        warnings.iter().for_each(|warning| output::warn(&format!("warning: {}", escape(warning))));
    }
    let text = match &loaded {
        Ok(config) if json => {
            let settings = config.effective_json();
            json_text(
                &json!({"valid": true, "errors": [], "warnings": warnings, "settings": settings}),
            )
        }
        Ok(config) if show => config.effective_text().trim_end().to_owned(),
        Ok(_) => format!("{}: {}", Style::Green.paint("ok"), source.valid_text()),
        Err(errors) if json => json_text(&json!({"valid": false, "errors": errors})),
        Err(errors) => {
            let line = |error: &String| format!("{}: {}", Style::Red.paint("error"), escape(error));
            errors.iter().map(line).collect::<Vec<_>>().join("\n")
        }
    };
    Report { text, exit: Exit::failed_if(loaded.is_err()) }
}

fn explain(name: Option<&str>, source: &ConfigSource, json: bool) -> Result<Report, Failure> {
    let settings = find(name)?;
    // An invalid configuration is when an explanation is needed most.
    let effective = source.load().map(|config| config.effective_json());
    let describe = |id: &SettingId| {
        let key = id.key.key();
        let name = if id.item == 0 { key.dotted() } else { id.dotted() };
        // The JSON of earlier releases has every default.
        let hides_default =
            !json && key.shown_default().is_none() && key.default.is_some_and(|it| !it.is_empty());
        let effective = effective.as_ref().ok().map(|all| &all[id.dotted()]);
        json!({
            "key": name,
            "description": key.help,
            "type": key.kind.expected(),
            "default": key.default.filter(|_| !hides_default),
            "flag": format!("--{name}"),
            "variable": format!("NILAS_{}", name.replace('.', "_").to_ascii_uppercase()),
            "effective": effective.filter(|it| !hides_default || it["source"] != "default"),
        })
    };
    let entries: Vec<Value> = settings.iter().map(describe).collect();
    let absent =
        if effective.is_ok() { "not set" } else { "unknown: `nilas config check` finds errors" };
    Ok(Report::from(match json {
        true => json_text(&entries),
        false => entries.iter().map(|it| entry_text(it, absent)).collect::<Vec<_>>().join("\n\n"),
    }))
}

fn find(name: Option<&str>) -> Result<Vec<SettingId>, Failure> {
    let all = nilas_config::KeyIndex::all().map(SettingId::of);
    let Some(name) = name else { return Ok(all.collect()) };
    let is_meant = |key: &Key| [key.section, key.name, &key.variable()].contains(&name);
    let found: Vec<_> =
        all.filter(|id| is_meant(id.key.key())).chain(SettingId::from_dotted(name)).collect();
    if !found.is_empty() {
        return Ok(found);
    }
    let hint = match nilas_config::nearest_setting(name) {
        Some(nearest) => format!("did you mean {nearest}?"),
        None => format!("the sections are {}", nilas_config::sections().join(", ")),
    };
    Err(Exit::InvalidInput.because(format!("unknown setting {name:?}; {hint}")))
}

fn entry_text(entry: &Value, absent: &str) -> String {
    let field = |name: &str| entry[name].as_str().filter(|it| !it.is_empty()).unwrap_or("none");
    let mut lines =
        vec![Style::Bold.paint(field("key")), format!("  {}\n", wrap(field("description"), 2))];
    lines.extend(
        ["type", "default", "flag", "variable"]
            .map(|name| format!("  {name:10} {}", wrap(field(name), 13))),
    );
    let value = match entry["effective"]["source"].as_str() {
        Some(source) => format!("{} ({source})", entry["effective"]["value"]),
        None => absent.to_owned(),
    };
    lines.push(format!("  effective  {value}"));
    lines.join("\n")
}
