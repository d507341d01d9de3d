//! The grammar of column definitions and their types, as Spark, Trino and DuckDB spell them.
//! Nested types are parsed here, because `sqlparser` knows no `NOT NULL` or comment within them.

use std::sync::Arc;

use datafusion::common::{DFSchema, ScalarValue};
use datafusion::sql::sqlparser::ast::{self, DataType, Ident, Spanned};
use datafusion::sql::sqlparser::dialect::{Dialect, Precedence};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;
use iceberg::spec::{ListType, MapType, NestedField, PrimitiveType, StructType, Type};

use crate::error::Result;
use crate::sql::passes::repeatable;
use crate::sql::planning::planner::Planner;
use crate::sql::rewrites::rewrite;
use crate::sql::syntax::grammar::{Parsed, refuse};
use crate::sql::syntax::tokens::Sql;
use crate::sql::syntax::words::{consume_word, is_word, string};
use crate::sql::syntax::{invalid_at, located, unsupported_at};
use crate::write;

const ONLY: &str = "is not supported: a column can only have NOT NULL, a DEFAULT and a COMMENT";
const CONSTRAINTS: [(Keyword, &str); 7] = [
    (Keyword::CONSTRAINT, "CONSTRAINT"),
    (Keyword::PRIMARY, "PRIMARY KEY"),
    (Keyword::FOREIGN, "FOREIGN KEY"),
    (Keyword::UNIQUE, "UNIQUE"),
    (Keyword::CHECK, "CHECK"),
    (Keyword::REFERENCES, "REFERENCES"),
    (Keyword::GENERATED, "GENERATED"),
];
/// The first of those can also stand in place of a column.
const TABLE_CONSTRAINTS: usize = 5;
/// Beyond this, the value of a single row would be a burden.
const FIXED_BYTES_MAX: u64 = 1 << 20;

/// A column, a member of a struct, or a part of a list or map.
pub(crate) struct Column {
    pub name: Ident,
    kind: Kind,
    is_required: bool,
    comment: Option<String>,
    default: Option<Box<ast::Expr>>,
}

enum Kind {
    /// A type that queries have too.
    Sql(DataType),
    /// A type that only tables have.
    Iceberg(PrimitiveType),
    Struct(Vec<Column>),
    List(Box<Column>),
    Map(Box<[Column; 2]>),
}

impl Column {
    fn new(name: Ident, kind: Kind) -> Self {
        Self { name, kind, is_required: false, comment: None, default: None }
    }

    /// The Iceberg field, whose IDs have no meaning yet.
    pub(crate) fn field(&self, planner: &Planner) -> Result<NestedField> {
        let inner = |column: &Column| column.field(planner).map(Arc::new);
        let field_type = match &self.kind {
            Kind::Sql(data_type) => {
                write::field_type(&planner.field(self.name.clone(), data_type.clone())?, &mut 0)?
            }
            Kind::Iceberg(primitive) => Type::Primitive(primitive.clone()),
            Kind::Struct(members) => {
                Type::Struct(StructType::new(members.iter().map(inner).collect::<Result<_>>()?))
            }
            Kind::List(element) => Type::List(ListType::new(inner(element)?)),
            Kind::Map(pair) => Type::Map(MapType::new(inner(&pair[0])?, inner(&pair[1])?)),
        };
        let mut field = NestedField::new(0, &self.name.value, field_type, self.is_required);
        if let Some(default) = &self.default {
            let literal = write::default_literal(&default_value(planner, default)?, &field);
            field.write_default = literal.map_err(|error| located(error, default.span()))?;
        }
        Ok(NestedField { doc: self.comment.clone(), ..field })
    }
}

/// Parses what follows `DEFAULT`, up to a `NOT NULL`.
pub(crate) fn parse_default(parser: &mut Parser) -> Parsed<Box<ast::Expr>> {
    let mut value = parser.parse_subexpr(Sql.prec_value(Precedence::Is))?;
    rewrite::apply(&mut value)?;
    Ok(Box::new(value))
}

/// The value of a default. Iceberg stores no expression, so `now()` would be the same time for ever.
pub(crate) fn default_value(planner: &Planner, default: &ast::Expr) -> Result<ScalarValue> {
    let is_immutable =
        repeatable::is_immutable(&planner.expression(default.clone(), &DFSchema::empty())?)?;
    planner.constant(default.clone())?.filter(|_| is_immutable).ok_or_else(|| {
        let message = "a DEFAULT must be a constant, since Iceberg stores only its value; call \
                       functions such as now() in INSERT";
        unsupported_at(message, default.span())
    })
}

/// Parses `name type [NOT NULL | NULL] [DEFAULT constant] [COMMENT 'text']`.
pub(crate) fn parse_column(parser: &mut Parser) -> Parsed<Column> {
    refuse_constraint(parser, &CONSTRAINTS[..TABLE_CONSTRAINTS])?;
    let name = parser.parse_identifier()?;
    parse_definition(parser, name)
}

/// Parses what follows the name of a column.
pub(crate) fn parse_definition(parser: &mut Parser, name: Ident) -> Parsed<Column> {
    let mut types = Types { parser, depth: 0, is_closed_twice: false };
    let column = types.member(name)?;
    types.finish()?;
    refuse_constraint(parser, &CONSTRAINTS)?;
    Ok(column)
}

/// Parses a type alone, for the column with this name.
pub(crate) fn parse_type(parser: &mut Parser, name: Ident) -> Parsed<Column> {
    let mut types = Types { parser, depth: 0, is_closed_twice: false };
    let kind = types.kind()?;
    types.finish()?;
    Ok(Column::new(name, kind))
}

fn refuse_constraint(parser: &Parser, constraints: &[(Keyword, &str)]) -> Parsed<()> {
    match constraints.iter().find(|(keyword, _)| parser.peek_keyword(*keyword)) {
        Some((_, name)) => refuse(parser, format!("{name} {ONLY}")),
        None => Ok(()),
    }
}

struct Types<'a, 'b> {
    parser: &'a mut Parser<'b>,
    depth: usize,
    /// The last token was `>>`, whose second half closes the enclosing type.
    is_closed_twice: bool,
}

impl Types<'_, '_> {
    fn member(&mut self, name: Ident) -> Parsed<Column> {
        let mut column = Column::new(name, self.kind()?);
        while !self.is_closed_twice {
            if self.parser.parse_keywords(&[Keyword::NOT, Keyword::NULL]) {
                column.is_required = true;
            } else if self.parser.parse_keyword(Keyword::COMMENT) {
                column.comment = Some(string(self.parser)?).filter(|text| !text.is_empty());
            } else if column.default.is_none() && self.parser.parse_keyword(Keyword::DEFAULT) {
                if self.depth > 0 {
                    return refuse(self.parser, "a member of a struct cannot have a DEFAULT");
                }
                column.default = Some(parse_default(self.parser)?);
            } else if !self.parser.parse_keyword(Keyword::NULL) {
                break;
            }
        }
        Ok(column)
    }

    /// The element of a list, or the key or value of a map.
    fn part(&mut self, name: &str) -> Parsed<Column> {
        let name = Ident::with_span(self.parser.peek_token_ref().span, name);
        let kind = self.kind()?;
        let is_required =
            !self.is_closed_twice && self.parser.parse_keywords(&[Keyword::NOT, Keyword::NULL]);
        Ok(Column { is_required, ..Column::new(name, kind) })
    }

    fn kind(&mut self) -> Parsed<Kind> {
        let start = self.parser.peek_token();
        let mut kind =
            match ["STRUCT", "ROW", "ARRAY", "MAP"].into_iter().find(|it| is_word(&start, it)) {
                Some(word) => self.nested(word)?,
                None => self.primitive()?,
            };
        let mut depth = self.depth;
        while !self.is_closed_twice
            && self.parser.consume_tokens(&[Token::LBracket, Token::RBracket])
        {
            depth += 1;
            self.check_depth(depth)?;
            let name = Ident::with_span(start.span, "element");
            kind = Kind::List(Box::new(Column::new(name, kind)));
        }
        Ok(kind)
    }

    fn primitive(&mut self) -> Parsed<Kind> {
        let names = [
            ("LONG", PrimitiveType::Long),
            ("TIMESTAMP_NS", PrimitiveType::TimestampNs),
            ("TIMESTAMPTZ_NS", PrimitiveType::TimestamptzNs),
        ];
        if let Some((_, primitive)) = names.into_iter().find(|it| consume_word(self.parser, it.0)) {
            return Ok(Kind::Iceberg(primitive));
        }
        if !consume_word(self.parser, "FIXED") {
            return Ok(Kind::Sql(self.parser.parse_data_type()?));
        }
        self.parser.expect_token(&Token::LParen)?;
        let span = self.parser.peek_token_ref().span;
        let bytes = self.parser.parse_literal_uint()?;
        self.parser.expect_token(&Token::RParen)?;
        if !(1..=FIXED_BYTES_MAX).contains(&bytes) {
            let message = format!("the length of FIXED must be between 1 and {FIXED_BYTES_MAX}");
            return Err(invalid_at(message, span).into());
        }
        Ok(Kind::Iceberg(PrimitiveType::Fixed(bytes)))
    }

    fn nested(&mut self, word: &str) -> Parsed<Kind> {
        self.depth += 1;
        self.check_depth(self.depth)?;
        self.parser.next_token();
        let has_angles = self.parser.consume_token(&Token::Lt);
        if !has_angles {
            self.parser.expect_token(&Token::LParen)?;
        }
        let kind = match word {
            "ARRAY" => Kind::List(Box::new(self.part("element")?)),
            "MAP" => {
                let key = Column { is_required: true, ..self.part("key")? };
                self.finish()?;
                self.parser.expect_token(&Token::Comma)?;
                Kind::Map(Box::new([key, self.part("value")?]))
            }
            _ => Kind::Struct(self.members()?),
        };
        if !has_angles {
            self.finish()?;
            self.parser.expect_token(&Token::RParen)?;
        } else if self.is_closed_twice {
            self.is_closed_twice = false;
        } else if self.parser.consume_token(&Token::ShiftRight) {
            self.is_closed_twice = true;
        } else {
            self.parser.expect_token(&Token::Gt)?;
        }
        self.depth -= 1;
        Ok(kind)
    }

    fn members(&mut self) -> Parsed<Vec<Column>> {
        let mut members = Vec::new();
        loop {
            let name = self.parser.parse_identifier()?;
            let _optional = self.parser.consume_token(&Token::Colon);
            members.push(self.member(name)?);
            if self.is_closed_twice || !self.parser.consume_token(&Token::Comma) {
                return Ok(members);
            }
        }
    }

    fn check_depth(&self, depth: usize) -> Parsed<()> {
        if depth >= write::DEPTH_MAX {
            return Err(located(write::too_deep(), self.parser.peek_token_ref().span).into());
        }
        Ok(())
    }

    /// Fails if a `>>` has closed more than was open.
    fn finish(&self) -> Parsed<()> {
        if self.is_closed_twice {
            return Ok(self.parser.expected(">", self.parser.get_current_token().clone())?);
        }
        Ok(())
    }
}
