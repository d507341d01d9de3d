//! From settings to a [`Config`]. All rules are checked first, in the order in which their errors are shown. The
//! sections that depend on those rules are read afterwards.

pub(super) mod sizing;

use super::block::parse_location;
use super::error::{ConfigError, ConfigErrors};
use super::item::Item;
use super::key::SHARES;
use super::setting::Settings;
use super::validate::Stores;
use super::write_back::parse_layout;
use super::{Config, Inputs, bucket_group, catalog, credential, table, validate, warm};

/// Makes a configuration of `settings`, and checks it as a whole.
pub(super) fn config(mut settings: Settings, inputs: &Inputs) -> Result<Config, ConfigErrors> {
    super::wal::hide_passwords(&mut settings);
    let mut errors: Vec<ConfigError> = Vec::new();
    let (auth, limits) = (table::auth(&settings), table::limits(&settings));
    let mut credentials = credential::read_all(&settings, inputs, &mut errors);
    let mut warnings = validate::values(&settings, &mut errors);
    let path = auth.credentials_file.as_deref();
    let of_file = credential::of_file(path, &credentials, &mut errors, &mut warnings);
    warnings.extend(warm::disabled(&settings));
    warnings.extend(validate::cluster::warning(&settings));
    warnings.extend(validate::write_back::warning(&settings));
    let credentials_of_file = of_file.len();
    credentials.extend(of_file);
    let catalogs = catalog::read_all(&settings, &mut errors);
    let rules = warm::read_all(&settings, !catalogs.is_empty(), &mut errors);
    super::share::check(&settings, &mut errors);
    let (cache, disk) = (table::cache(&settings), table::disk(&settings));
    let bucket_groups = bucket_group::read_all(&settings, limits.buffer_bytes, &mut errors);
    let is_open_to_nobody = credentials.is_empty() && auth.credentials_file.is_none();
    let stores = Stores::new(&cache, &disk);
    validate::all(&settings, stores, is_open_to_nobody, &mut errors);
    errors.extend(validate::write_back::check(&settings));
    errors.extend(validate::block::check(&settings));
    let wal = super::wal::read_all(&settings, &mut errors);
    let secrets = super::cluster::secret::read(&settings, &mut errors);
    if !errors.is_empty() {
        return Err(ConfigErrors(errors));
    }
    let shard_count = sizing::shard_count(&settings, stores, inputs.cores);
    warnings.extend(sizing::unused_cores(&settings, stores, inputs.cores));
    let sampled_shards = if catalogs.is_empty() { 0 } else { shard_count };
    let layout = settings.text(table::write_back::layout).and_then(parse_layout);
    let location = settings.text(table::block::location).and_then(parse_location);
    Ok(Config {
        server: table::server(&settings, shard_count),
        origin: table::origin(&settings),
        buckets: table::buckets(&settings),
        bucket_groups,
        encryption: bucket_group::encryption_of_origins(&settings),
        credentials,
        credentials_of_file,
        catalogs,
        tables: table::tables(&settings, stores, rules, sampled_shards),
        shares: Item::all(&settings, SHARES).map(|item| table::share(&item)).collect(),
        cluster: secrets.map(|secrets| table::cluster(&settings, stores, secrets)),
        write_back: layout.map(|(bucket, key)| table::write_back(&settings, bucket, key)),
        stop_timeout: settings.read(table::write_back::stop_timeout),
        wal,
        block: location.map(|(bucket, prefix)| table::block(&settings, bucket, prefix)),
        query: table::query(&settings),
        search: table::search(&settings),
        platform: table::platform(&settings),
        auth,
        cache,
        disk,
        limits,
        monitoring: table::monitoring(&settings),
        prices: table::prices(&settings),
        telemetry: table::telemetry(&settings),
        log: table::log(&settings),
        settings,
        warnings,
    })
}
