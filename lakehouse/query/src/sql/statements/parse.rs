//! Parses one statement. Queries and changes of rows use `sqlparser`'s grammar. The other statements have a
//! small grammar here, so that an option which would have no effect is a syntax error.

use datafusion::sql::sqlparser::ast::{Expr, Ident, ObjectName, Query, SetExpr, Statement, With};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;

use super::alter::{AlterTable, parse_alter, parse_call, parse_comment};
use super::copy::{self, CopyTo};
use super::create::{CreateTable, parse_create_table};
use super::index::{self, CreateIndex, DropIndex};
use super::insert::Filled;
use super::vacuum::{self, Vacuum};
use super::view_grammar::{self, CreateView};
use super::write_grammar::change;
use crate::error::Result;
use crate::sql::rewrites::rewrite::{Select, select};
use crate::sql::syntax::grammar::{Parsed, refuse, whole};
use crate::sql::syntax::invalid_at;
use crate::sql::syntax::words::{consume_word, keyword};

/// What a statement asks for.
pub(crate) enum Command {
    Select(Select),
    Explain { select: Select, analyze: bool, verbose: bool },
    Show(Show),
    Write(Write),
    Define(Define),
    CreateIndex(CreateIndex),
    PreviewVacuum(Vacuum),
    Copy(Box<CopyTo>),
}

impl Command {
    /// Whether it only reads.
    pub(crate) fn is_query(&self) -> bool {
        match self {
            Self::Select(_) | Self::Explain { .. } | Self::Show(_) | Self::PreviewVacuum(_) => true,
            Self::Write(_) | Self::Define(_) | Self::CreateIndex(_) | Self::Copy(_) => false,
        }
    }
}

/// A listing.
pub(crate) enum Show {
    Catalogs,
    Schemas(Option<Ident>),
    Tables(Option<ObjectName>),
    Columns(ObjectName),
    CreateTable(ObjectName),
    Views(Option<ObjectName>),
    CreateView(ObjectName),
}

/// A statement that returns a count and a snapshot.
pub(crate) enum Write {
    Insert {
        table: ObjectName,
        columns: Filled,
        source: Box<Query>,
        /// For `INSERT OVERWRITE`, the items of its `PARTITION` clause.
        overwrite: Option<Vec<Expr>>,
    },
    /// `DELETE`, `UPDATE` or `MERGE`, and the `WITH` before it.
    Change(Box<Statement>, Option<With>),
    CreateAs(CreateTable, Select),
    /// `CREATE OR REPLACE TABLE`, with a query or else with columns.
    Replace(CreateTable, Option<Select>),
    Truncate(ObjectName),
    Optimize(ObjectName),
    Vacuum(Vacuum),
}

/// A change of the catalog that returns nothing.
pub(crate) enum Define {
    CreateSchema { name: ObjectName, if_not_exists: bool },
    DropSchema { name: ObjectName, if_exists: bool },
    CreateTable(CreateTable),
    DropTable { name: ObjectName, if_exists: bool },
    PurgeTable { name: ObjectName, if_exists: bool },
    UndropTable(ObjectName),
    AlterTable(AlterTable),
    DropIndex(DropIndex),
    CreateView(Box<CreateView>),
    RenameView { name: ObjectName, to: ObjectName, if_exists: bool },
    DropView { name: ObjectName, if_exists: bool },
}

type Grammar = fn(&mut Parser) -> Parsed<Command>;

/// The words that begin the statements with a grammar here, longer ones first.
const STATEMENTS: &[(&str, Grammar)] = &[
    ("EXPLAIN", explain),
    ("SHOW", |parser| Ok(Command::Show(show(parser)?))),
    ("DESCRIBE", |parser| Ok(Command::Show(Show::Columns(table_name(parser)?)))),
    ("DESC", |parser| Ok(Command::Show(Show::Columns(table_name(parser)?)))),
    ("CREATE INDEX", |parser| Ok(Command::CreateIndex(index::parse_create(parser)?))),
    ("CREATE", create),
    ("DROP INDEX", |parser| Ok(Command::Define(Define::DropIndex(index::parse_drop(parser)?)))),
    ("DROP VIEW", view_grammar::drop),
    ("DROP", drop),
    ("UNDROP", undrop),
    ("ALTER VIEW", view_grammar::alter),
    ("ALTER", |parser| Ok(Command::Define(Define::AlterTable(parse_alter(parser)?)))),
    ("CALL", |parser| Ok(Command::Define(Define::AlterTable(parse_call(parser)?)))),
    ("COMMENT", |parser| Ok(Command::Define(Define::AlterTable(parse_comment(parser)?)))),
    ("COPY", |parser| Ok(Command::Copy(copy::parse(parser)?.into()))),
    ("TRUNCATE", |parser| Ok(Command::Write(Write::Truncate(table_name(parser)?)))),
    ("OPTIMIZE", |parser| Ok(Command::Write(Write::Optimize(table_name(parser)?)))),
    ("VACUUM", |parser| Ok(vacuum::parse(table_name(parser)?, parser))),
];

/// The statement in `text`, and how many parameters it takes.
pub(crate) fn statement(text: &str) -> Result<(Command, usize)> {
    whole(text, |parser| {
        let command = command(parser, text)?;
        let mut ended = false;
        while parser.consume_token(&Token::SemiColon) {
            ended = true;
        }
        if ended && parser.peek_token_ref().token != Token::EOF {
            return Err(
                invalid_at("send one statement per request", parser.peek_token_ref().span).into()
            );
        }
        Ok(command)
    })
}

fn command(parser: &mut Parser, text: &str) -> Parsed<Command> {
    let or_replace = consume_word(parser, "CREATE OR REPLACE VIEW");
    if or_replace || consume_word(parser, "CREATE VIEW") {
        let view = view_grammar::create(parser, text, or_replace)?;
        return Ok(Command::Define(Define::CreateView(Box::new(view))));
    }
    if let Some((_, grammar)) = STATEMENTS.iter().find(|(words, _)| consume_word(parser, words)) {
        return grammar(parser);
    }
    let first = parser.peek_token();
    use Keyword::{DELETE, INSERT, MERGE, SELECT, UPDATE, VALUES, WITH};
    match if first.token == Token::LParen { SELECT } else { keyword(&first.token) } {
        SELECT | WITH | VALUES | INSERT | DELETE | UPDATE | MERGE => {
            let query = parser.parse_query()?;
            match *query.body {
                SetExpr::Insert(it)
                | SetExpr::Delete(it)
                | SetExpr::Update(it)
                | SetExpr::Merge(it) => Ok(Command::Write(change(it, query.with)?)),
                _ => Ok(Command::Select(Select::new(query)?)),
            }
        }
        Keyword::NoKeyword => Ok(parser.expected("a statement, such as SELECT", first)?),
        other => refuse(parser, format!("{other:?} is not supported{}", advice(other))),
    }
}

fn advice(statement: Keyword) -> &'static str {
    match statement {
        Keyword::SET | Keyword::RESET => ": SQL cannot change settings",
        Keyword::USE => "; give `catalog` and `schema` with the request",
        Keyword::PREPARE | Keyword::EXECUTE => "; send parameters with the request",
        Keyword::BEGIN | Keyword::START | Keyword::COMMIT | Keyword::ROLLBACK => {
            ": there are no transactions, and each statement commits by itself"
        }
        _ => "",
    }
}

fn table_name(parser: &mut Parser) -> Parsed<ObjectName> {
    let _optional = parser.parse_keyword(Keyword::TABLE);
    Ok(parser.parse_object_name(false)?)
}

fn explain(parser: &mut Parser) -> Parsed<Command> {
    let analyze = parser.parse_keyword(Keyword::ANALYZE);
    let verbose = parser.parse_keyword(Keyword::VERBOSE);
    let writes =
        [Keyword::INSERT, Keyword::DELETE, Keyword::UPDATE, Keyword::MERGE, Keyword::CREATE];
    if writes.into_iter().any(|keyword| parser.peek_keyword(keyword)) {
        return refuse(parser, "EXPLAIN is supported only for queries");
    }
    Ok(Command::Explain { select: select(parser)?, analyze, verbose })
}

fn show(parser: &mut Parser) -> Parsed<Show> {
    let within = |parser: &mut Parser| consume_word(parser, "FROM") || consume_word(parser, "IN");
    let name = |parser: &mut Parser| parser.parse_object_name(false);
    const KINDS: [&str; 8] = [
        "CATALOGS",
        "SCHEMAS",
        "DATABASES",
        "TABLES",
        "VIEWS",
        "COLUMNS",
        "CREATE TABLE",
        "CREATE VIEW",
    ];
    Ok(match KINDS.into_iter().find(|kind| consume_word(parser, kind)) {
        Some("CATALOGS") => Show::Catalogs,
        Some("TABLES") => Show::Tables(within(parser).then(|| name(parser)).transpose()?),
        Some("VIEWS") => Show::Views(within(parser).then(|| name(parser)).transpose()?),
        Some("COLUMNS") => {
            let _optional = within(parser);
            Show::Columns(name(parser)?)
        }
        Some("CREATE TABLE") => Show::CreateTable(name(parser)?),
        Some("CREATE VIEW") => Show::CreateView(name(parser)?),
        Some(_) => Show::Schemas(within(parser).then(|| parser.parse_identifier()).transpose()?),
        None => {
            let message = "SHOW supports only CATALOGS, SCHEMAS, TABLES, VIEWS, COLUMNS, \
                CREATE TABLE and CREATE VIEW";
            return refuse(parser, message);
        }
    })
}

fn undrop(parser: &mut Parser) -> Parsed<Command> {
    parser.expect_keyword(Keyword::TABLE)?;
    Ok(Command::Define(Define::UndropTable(parser.parse_object_name(false)?)))
}

fn create(parser: &mut Parser) -> Parsed<Command> {
    if parser.parse_keyword(Keyword::SCHEMA) {
        let if_not_exists = consume_word(parser, "IF NOT EXISTS");
        let name = parser.parse_object_name(false)?;
        return Ok(Command::Define(Define::CreateSchema { name, if_not_exists }));
    }

    let or_replace = parser.parse_keywords(&[Keyword::OR, Keyword::REPLACE]);
    if !parser.parse_keyword(Keyword::TABLE) {
        let what = parser.peek_token_ref().token.to_string().to_uppercase();
        let message = match or_replace {
            true => {
                format!("CREATE OR REPLACE {what} is not supported; replace a TABLE or VIEW")
            }
            false => {
                format!("CREATE {what} is not supported; create a TABLE, VIEW, SCHEMA or INDEX")
            }
        };
        return refuse(parser, message);
    }
    let if_not_exists = consume_word(parser, "IF NOT EXISTS");
    if or_replace && if_not_exists {
        return refuse(parser, "use either OR REPLACE or IF NOT EXISTS");
    }
    let table = parse_create_table(parser, if_not_exists)?;
    let mut query = None;
    if table.columns.is_empty() {
        if !parser.parse_keyword(Keyword::AS) {
            return Ok(
                parser.expected("a list of columns, or AS and a query", parser.peek_token())?
            );
        }
        query = Some(select(parser)?);
    }
    Ok(match query {
        query if or_replace => Command::Write(Write::Replace(table, query)),
        Some(query) => Command::Write(Write::CreateAs(table, query)),
        None => Command::Define(Define::CreateTable(table)),
    })
}

fn drop(parser: &mut Parser) -> Parsed<Command> {
    let Some(kind) = parser.parse_one_of_keywords(&[Keyword::TABLE, Keyword::SCHEMA]) else {
        return refuse(parser, "DROP supports only TABLE, VIEW, SCHEMA and INDEX");
    };
    let if_exists = parser.parse_keywords(&[Keyword::IF, Keyword::EXISTS]);
    let name = parser.parse_object_name(false)?;
    if parser.peek_keyword(Keyword::CASCADE) {
        return refuse(parser, "CASCADE is not supported; drop each table by name");
    }
    let _default = parser.parse_keyword(Keyword::RESTRICT);
    Ok(Command::Define(match kind {
        Keyword::TABLE if parser.parse_keyword(Keyword::PURGE) => {
            Define::PurgeTable { name, if_exists }
        }
        Keyword::TABLE => Define::DropTable { name, if_exists },
        _ => Define::DropSchema { name, if_exists },
    }))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const WORDS: &str = "SELECT FROM WHERE CREATE TABLE SCHEMA DROP ALTER ADD COLUMN IF NOT EXISTS AS OF \
        FOR VERSION TIMESTAMP PARTITIONED BY WITH INSERT INTO OVERWRITE PARTITION TRUNCATE VALUES DELETE UPDATE SET MERGE SHOW TABLES \
        EXPLAIN CASE WHEN END UNION FETCH FIRST ROWS ONLY INDEX ON INT bucket day t \"é\" 'a' 1 1e3 $1 ? \
        RENAME TO TYPE FIELD REPLACE OR TAG RETAIN DAYS ROLLBACK PROPERTIES partitioning ARRAY STRUCT MAP FIXED COMMENT \
        BRANCH NAME DEFAULT IS FORMAT HEADER csv ORPHANS DRY RUN PURGE NULL AFTER 'day(a)' 'a.b(' < > >> : => ( ) [ ] , . ; = * \n";

    proptest! {
        #[test]
        fn any_text_parses_or_fails_at_a_position_within_it(
            words in prop::collection::vec(prop::sample::select(WORDS.split(' ').collect::<Vec<_>>()), 0..12),
            start in prop::sample::select(vec!["", "SELECT * FROM t", "CREATE TABLE t (a INT)", "CREATE TABLE t (", "CREATE INDEX ON t USING vamana (v) WITH (", "DROP INDEX", "CREATE VIEW v", "CREATE VIEW v (a) AS", "ALTER VIEW v", "DROP VIEW", "DROP TABLE t", "VACUUM t", "COPY t", "COPY t TO 'a' (", "COMMENT ON", "INSERT INTO t BY NAME", "ALTER TABLE t FAST FORWARD", "ALTER TABLE t ADD c INT DEFAULT", "ALTER TABLE t", "ALTER TABLE t ADD c", "ALTER TABLE t ADD c MAP<INT, STRUCT<a", "ALTER TABLE t CREATE TAG a", "ALTER TABLE t SET PROPERTIES partitioning = ARRAY[", "CALL system.rollback_to_snapshot(", "CREATE OR REPLACE TABLE t"]),
            noise in prop::option::weighted(0.2, "\\PC{0,8}"),
        ) {
            let text = format!("{start} {} {}", words.join(" "), noise.unwrap_or_default());
            if let Err(error) = statement(&text) {
                let position = error.position.unwrap_or_else(|| panic!("{text}: {error}"));
                let line = text.split('\n').nth(position.line as usize - 1).unwrap();
                prop_assert!((1..=line.chars().count() + 1).contains(&(position.column as usize)));
            }
        }
    }

    #[test]
    fn an_incomplete_statement_is_a_syntax_error_at_its_end() {
        for text in ["CREATE", "ALTER", "ALTER TABLE t", "DROP", "SHOW", "CREATE TABLE t USING"] {
            let error = statement(text).map(|_| ()).unwrap_err();
            assert!(error.message.contains("the rest of the statement"), "{text}: {error}");
            assert_eq!(error.position.unwrap().column, text.len() as u64 + 1);
        }
    }

    #[test]
    fn long_lists_are_accepted_and_long_chains_are_not() {
        let repeated = |start: &str, part: &str, end: &str| {
            statement(&format!("{start}{}{end}", part.repeat(2000))).map(|_| ())
        };
        repeated("SELECT 1 IN (0", ", -1", ")").unwrap();
        repeated("SELECT CASE", " WHEN a = 1 THEN -1", " END").unwrap();
        for chain in [
            " + 1",
            " + (1)",
            " IS NULL",
            " ISNULL",
            "::INT",
            " UNION SELECT 1, 2",
            " + CASE WHEN a THEN 1 END",
        ] {
            assert!(
                repeated("SELECT 1", chain, "").unwrap_err().message.contains("chains"),
                "{chain}"
            );
        }
    }
}
