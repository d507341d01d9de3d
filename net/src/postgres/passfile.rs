//! libpq's password file: lines of `host:port:database:user:password`. The first match is used. A
//! field of `*` matches anything, and a backslash escapes the next character.

use nilas_base::Secret;

use super::{ConnectionString, Host};

/// The default socket directories of common libpq builds. Sockets in them match `localhost`.
const DEFAULT_SOCKET_DIRECTORIES: [&str; 3] = ["/var/run/postgresql", "/run/postgresql", "/tmp"];

/// The password for one of a string's hosts. `pg_receivewal` looks under the database `replication`, and `psql` under
/// `dbname` or else the user's name, so both are tried.
pub fn find_password(file: &str, string: &ConnectionString, host: &Host) -> Option<Secret> {
    let databases = ["replication", string.database.as_deref().unwrap_or(&string.user)];
    databases.into_iter().find_map(|database| find_line(file, host, database, &string.user))
}

fn find_line(file: &str, host: &Host, database: &str, user: &str) -> Option<Secret> {
    let port = host.port.to_string();
    let is_default_socket = DEFAULT_SOCKET_DIRECTORIES.contains(&host.name.as_str());
    let alias = if is_default_socket { "localhost" } else { &host.name };
    let wanted: [&[&str]; 4] = [&[&host.name, alias], &[&port], &[database], &[user]];
    let password = file.lines().filter(|line| !line.starts_with('#')).find_map(|mut line| {
        for values in wanted {
            line = match (line.strip_prefix("*:"), split_field(line)) {
                (Some(rest), _) => rest,
                (None, (field, rest)) => rest.filter(|_| values.contains(&field.as_str()))?,
            };
        }
        Some(split_field(line).0)
    });
    password.filter(|it| !it.is_empty()).map(Secret::new)
}

/// The first field, and what follows its colon.
fn split_field(line: &str) -> (String, Option<&str>) {
    let (mut field, mut rest) = (String::new(), line.chars());
    while let Some(character) = rest.next() {
        match character {
            ':' => return (field, Some(rest.as_str())),
            '\\' => field.push(rest.next().unwrap_or('\\')),
            _ => field.push(character),
        }
    }
    (field, None)
}
