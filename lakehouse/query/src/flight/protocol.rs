//! The methods of the Flight service, which decode Flight SQL commands and dispatch them.
//! `arrow-flight`'s own dispatcher is not used, because it cannot serve `GetSchema`.

use std::borrow::Borrow;

use arrow_flight::flight_service_server::FlightService;
use arrow_flight::sql::{
    ActionCreatePreparedStatementRequest, Any, Command, DoPutPreparedStatementResult,
    DoPutUpdateResult, ProstMessageExt,
};
use arrow_flight::{
    Action, ActionType, Criteria, Empty, FlightData, FlightDescriptor, FlightEndpoint, FlightInfo,
    HandshakeRequest, HandshakeResponse, PollInfo, PutResult, SchemaResult, Ticket,
};
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use prost::Message;
use tonic::{Request, Response, Status, Streaming};

use super::statements::{self, Statement};
use super::{
    Call, authentication, decode, ingest, listings, messages, refuse_transaction, unsupported,
    upload_error,
};
use crate::error::{ErrorKind, Result};

const CREATE_PREPARED_STATEMENT: &str = "CreatePreparedStatement";
const CLOSE_PREPARED_STATEMENT: &str = "ClosePreparedStatement";

/// The messages of one direction of a call.
pub(crate) type Messages<T> = BoxStream<'static, Result<T, Status>>;
type Reply<T> = Result<Response<T>, Status>;

/// The service for one call. Within an `#[async_trait]` method, the compiler does not cache its proofs of `Send`, and
/// DataFusion's types then double the crate's build time. So the methods see only trait objects: this one, and
/// boxed futures.
pub(crate) struct Methods(Box<dyn Borrow<Call> + Send + Sync>);

impl Methods {
    pub(crate) fn new(call: Call) -> Self {
        Self(Box::new(call))
    }

    fn call(&self) -> &Call {
        (*self.0).borrow()
    }

    fn flight_info(&self, descriptor: FlightDescriptor) -> BoxFuture<'_, Result<FlightInfo>> {
        Box::pin(flight_info(self.call(), descriptor))
    }

    fn schema<'a>(&'a self, command: &'a [u8]) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(schema(self.call(), command))
    }

    fn get<'a>(&'a self, ticket: &'a [u8]) -> BoxFuture<'a, Result<Messages<FlightData>>> {
        Box::pin(get(self.call(), ticket))
    }

    fn put(&self, upload: Streaming<FlightData>) -> BoxFuture<'_, Result<Vec<u8>>> {
        Box::pin(put(self.call(), upload))
    }

    fn act(&self, action: Action) -> BoxFuture<'_, Result<Option<Vec<u8>>>> {
        Box::pin(act(self.call(), action))
    }
}

#[async_trait]
impl FlightService for Methods {
    type HandshakeStream = Messages<HandshakeResponse>;
    type ListFlightsStream = Messages<FlightInfo>;
    type DoGetStream = Messages<FlightData>;
    type DoPutStream = Messages<PutResult>;
    type DoExchangeStream = Messages<FlightData>;
    type DoActionStream = Messages<arrow_flight::Result>;
    type ListActionsStream = Messages<ActionType>;

    async fn handshake(
        &self,
        _: Request<Streaming<HandshakeRequest>>,
    ) -> Reply<Self::HandshakeStream> {
        let token = authentication::token(&self.call().caller)?;
        let header = token.parse().map_err(|_| Status::internal("the token is not ASCII"))?;
        let mut response = reply_with([HandshakeResponse::default()]);
        response.metadata_mut().insert("authorization", header);
        Ok(response)
    }

    async fn get_flight_info(&self, request: Request<FlightDescriptor>) -> Reply<FlightInfo> {
        Ok(Response::new(self.flight_info(request.into_inner()).await?))
    }

    async fn get_schema(&self, request: Request<FlightDescriptor>) -> Reply<SchemaResult> {
        Ok(Response::new(SchemaResult { schema: self.schema(&request.get_ref().cmd).await? }))
    }

    async fn do_get(&self, request: Request<Ticket>) -> Reply<Self::DoGetStream> {
        Ok(Response::new(self.get(&request.get_ref().ticket).await?))
    }

    async fn do_put(&self, request: Request<Streaming<FlightData>>) -> Reply<Self::DoPutStream> {
        let app_metadata = self.put(request.into_inner()).await?.into();
        Ok(reply_with([PutResult { app_metadata }]))
    }

    async fn do_action(&self, request: Request<Action>) -> Reply<Self::DoActionStream> {
        Ok(reply_with(self.act(request.into_inner()).await?.map(arrow_flight::Result::new)))
    }

    async fn list_actions(&self, _: Request<Empty>) -> Reply<Self::ListActionsStream> {
        let actions = [CREATE_PREPARED_STATEMENT, CLOSE_PREPARED_STATEMENT];
        Ok(reply_with(actions.map(|name| ActionType { r#type: name.into(), ..Default::default() })))
    }

    async fn list_flights(&self, _: Request<Criteria>) -> Reply<Self::ListFlightsStream> {
        Err(unsupported("ListFlights").into())
    }

    async fn poll_flight_info(&self, _: Request<FlightDescriptor>) -> Reply<PollInfo> {
        Err(unsupported("PollFlightInfo").into())
    }

    async fn do_exchange(
        &self,
        _: Request<Streaming<FlightData>>,
    ) -> Reply<Self::DoExchangeStream> {
        Err(unsupported("DoExchange").into())
    }
}

fn reply_with<T: Send + 'static>(messages: impl IntoIterator<Item = T>) -> Response<Messages<T>> {
    Response::new(stream::iter(Vec::from_iter(messages)).map(Ok).boxed())
}

fn command(bytes: &[u8]) -> Result<Command> {
    Ok(Command::try_from(decode::<Any>(bytes)?)?)
}

/// The statement of a command that is not a listing.
fn statement(command: &Command) -> Result<Option<Statement>> {
    match command {
        Command::CommandStatementQuery(command) => {
            refuse_transaction(command.transaction_id.as_ref())?;
            Ok(Some(Statement::new(&command.query)))
        }
        Command::CommandPreparedStatementQuery(command) => {
            decode(&command.prepared_statement_handle).map(Some)
        }
        _ => Ok(None),
    }
}

async fn flight_info(call: &Call, descriptor: FlightDescriptor) -> Result<FlightInfo> {
    let command = command(&descriptor.cmd)?;
    let (schema, ticket) = match statement(&command)? {
        Some(statement) => statements::start(call, statement).await?,
        None => (messages::schema(listings::schema(&command)?.as_ref())?, descriptor.cmd.clone()),
    };
    let endpoint = FlightEndpoint::new().with_ticket(Ticket::new(ticket));
    let info = FlightInfo::new().with_endpoint(endpoint).with_descriptor(descriptor);
    Ok(FlightInfo { schema, ordered: true, ..info })
}

async fn schema(call: &Call, bytes: &[u8]) -> Result<Bytes> {
    let command = command(bytes)?;
    match statement(&command)? {
        Some(statement) => Ok(statements::prepare(call, statement).await?.dataset_schema),
        None => messages::schema(listings::schema(&command)?.as_ref()),
    }
}

async fn get(call: &Call, ticket: &[u8]) -> Result<Messages<FlightData>> {
    match command(ticket)? {
        Command::TicketStatementQuery(ticket) => {
            statements::fetch(call, decode(&ticket.statement_handle)?).await
        }
        command => {
            let query = call.begin("Flight SQL catalog listing").await?;
            Ok(messages::from_batch(query.run(listings::list(&query, command)).await?))
        }
    }
}

/// Returns the encoded result.
async fn put(call: &Call, mut rest: Streaming<FlightData>) -> Result<Vec<u8>> {
    let mut first = rest.try_next().await.map_err(upload_error)?.unwrap_or_default();
    let descriptor = first.flight_descriptor.take().ok_or_else(|| {
        // ADBC sends not even the command for a stream without batches.
        ErrorKind::InvalidInput
            .error("the upload has no command; send at least one batch, which may be empty")
    })?;
    // A message without a header carries only the command or application metadata.
    let upload = stream::iter([Ok(first)])
        .chain(rest)
        .try_filter(|message| std::future::ready(!message.data_header.is_empty()))
        .boxed();
    let record_count = match command(&descriptor.cmd)? {
        Command::CommandPreparedStatementQuery(command) => {
            let statement = decode(&command.prepared_statement_handle)?;
            let prepared_statement_handle = Some(statements::bind(call, statement, upload).await?);
            return Ok(DoPutPreparedStatementResult { prepared_statement_handle }.encode_to_vec());
        }
        Command::CommandPreparedStatementUpdate(command) => {
            statements::update(call, decode(&command.prepared_statement_handle)?, upload).await?
        }
        Command::CommandStatementUpdate(command) => {
            refuse_transaction(command.transaction_id.as_ref())?;
            statements::update(call, Statement::new(&command.query), stream::empty().boxed())
                .await?
        }
        Command::CommandStatementIngest(command) => ingest::ingest(call, command, upload).await?,
        other => return Err(listings::unsupported_command(&other)),
    };
    Ok(DoPutUpdateResult { record_count: record_count.cast_signed() }.encode_to_vec())
}

/// Returns the encoded result, if the action has one.
async fn act(call: &Call, action: Action) -> Result<Option<Vec<u8>>> {
    match action.r#type.as_str() {
        CREATE_PREPARED_STATEMENT => {
            let request: ActionCreatePreparedStatementRequest =
                decode(&decode::<Any>(&action.body)?.value)?;
            refuse_transaction(request.transaction_id.as_ref())?;
            let prepared = statements::prepare(call, Statement::new(&request.query)).await?;
            Ok(Some(prepared.as_any().encode_to_vec()))
        }
        // Only the client holds a prepared statement.
        CLOSE_PREPARED_STATEMENT => Ok(None),
        other => Err(unsupported(&format!("the action {other:?}"))),
    }
}
