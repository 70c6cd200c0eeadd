//! The macros that turn the table of calls into implementations of traits.

/// Implements the traits of the service for each call in the table.
macro_rules! implement_calls {
    (
        $($service:ident {$(
            $rpc:ident($request:ident $(<$streamed:ident>)?) -> $reply:ident $(in $stream:ident)?
            $(by $entry:ident)? {
                $(needs($($needs:tt)*))? $(run($($run:tt)*))? $(leader($($leader:tt)*))?
            }
        )*})*
        ; $($internal:tt)*
    ) => {
        requests! { $($($($request: $($needs)*;)?)*)* }
        operations! { $($($($request -> $reply: $($run)*;)?)*)* }
        leader_calls! { $($($($request -> $reply: $($leader)*;)?)*)* $($internal)* }
    };
}

/// Implements [`ServiceOperation`]. A line reads `Request -> Reply: method of the service`. The
/// method `at_leader` passes the request unchanged to the leader of its shard. After
/// `for caller` the method gets the caller too.
macro_rules! operations {
    ($($request:ident -> $reply:ty: $method:ident $(for $caller:ident)?;)*) => {$(
        impl ServiceOperation for $request {
            type Reply = $reply;

            fn run(
                self,
                service: &QueueService,
                _caller: &Caller,
            ) -> impl Future<Output = ServiceResult<$reply>> {
                $(let $caller = _caller;)?
                service.$method(self $(, $caller)?)
            }
        }
    )*};
}

/// Implements [`ServiceRequest`]. A line reads `Request: Permission on field`, where the field has
/// the name of the queue or topic. Without a field, the permission is needed on [`ALL`]. These
/// parts may follow:
///
/// - `and Send to function of field` also requires the send permission on the queues that the
///   function extracts from that field.
/// - `audit`, optionally with a format string and its fields, records the request in the audit log.
/// - `as Read` marks an audited request that changes nothing.
/// - `id all`, `id all_but_wait` or `id messages` selects what the digest covers.
macro_rules! requests {
    ($(
        $request:ident: $permission:ident on $($name:ident)?
        $(and Send to $targets:ident of $field:ident)?
        $(, audit $($text:literal $($part:ident)*)?)? $(, as $kind:ident)? $(, id $digest:ident)?;
    )*) => {$(
        impl ServiceRequest for $request {
            const NAME: &'static str = stringify!($request);
            $(const AUDIT_KIND: AuditKind = AuditKind::$kind;)?

            fn permission(&self) -> RequiredPermission<'_> {
                permission!(self $permission $($name)? $(, $targets $field)?)
            }

            $(fn audit_subject(&self) -> Option<String> {
                Some(subject!(self $($text $($part)*)?))
            })?

            $(fn set_request_owner(&mut self, owner: u64) {
                set_owner!(self: $request, $digest, owner);
            })?
        }
    )*};
}

macro_rules! permission {
    ($request:ident AnyKey) => {{
        let _ = $request;
        RequiredPermission::AnyKey
    }};
    ($request:ident $permission:ident) => {{
        let _ = $request;
        RequiredPermission::one($permission, ALL)
    }};
    ($request:ident $permission:ident $name:ident) => {
        RequiredPermission::one($permission, &$request.$name)
    };
    ($request:ident Manage $name:ident, $targets:ident $field:ident) => {
        RequiredPermission::manage(&$request.$name, $request.$field.as_ref().map($targets))
    };
}

/// The subject of an audit entry: the given text, formatted with fields of the request. Without a
/// text it is the name of the queue or topic.
macro_rules! subject {
    ($request:ident) => {
        $request.permission().name().to_owned()
    };
    ($request:ident $text:literal $($part:ident)*) => {
        format!($text, $($request.$part),*)
    };
}

/// Implements [`LeaderCall`]. A line reads `Request -> Reply: method`, where `method` runs on the
/// leader. These parts may follow:
///
/// - `on Queue field` or `on Topic field` implements [`NamedCall`] with the name in that field.
/// - `id field` names the field with the request id.
/// - `wait closure` computes [`LeaderCall::wait`].
/// - `shorten closure` implements [`LeaderCall::shorten_wait`].
/// - `idempotent closure` computes [`LeaderCall::is_idempotent`].
macro_rules! leader_calls {
    ($(
        $request:ident -> $reply:ty: $method:ident
        $(on $kind:ident $name:ident)? $(, id $id:ident)? $(, wait $wait:expr)?
        $(, shorten $shorten:expr)? $(, idempotent $idempotent:expr)?;
    )*) => {
        $(impl LeaderCall for $request {
            type Reply = $reply;

            const NAME: &'static str = stringify!($request);

            $(fn request_id(&self) -> Option<wire::RequestId> {
                self.$id.filter(|id| id.session != 0)
            })?

            $(fn wait(&self) -> Duration {
                let wait: fn(&Self) -> Duration = $wait;
                wait(self)
            })?

            $(fn shorten_wait(&mut self, waited: Duration) {
                let shorten: fn(&mut Self, u32) = $shorten;
                shorten(self, u32::try_from(waited.as_millis()).unwrap_or(u32::MAX));
            })?

            $(fn is_idempotent(&self) -> bool {
                let is_idempotent: fn(&Self) -> bool = $idempotent;
                is_idempotent(self)
            })?

            fn run_at_leader(
                self,
                service: &QueueService,
                shard: &RaftGroup<QueueMachine>,
            ) -> impl Future<Output = ServiceResult<$reply>> {
                service.$method(shard, self)
            }
        }

        $(impl NamedCall for $request {
            fn target(&self) -> (NameKind, &str) {
                (NameKind::$kind, &self.$name)
            }
        })?)*

        /// Runs a call that another node has forwarded to this one.
        pub(super) fn run_forwarded<'a>(
            service: &'a QueueService,
            call: &ForwardedCall,
            request: Bytes,
        ) -> ServiceResult<BoxFuture<'a, ServiceResult<Bytes>>> {
            match call.name.as_str() {
                NODE_STATUS => Ok(Box::pin(std::future::ready(Ok(encode_reply(&service.status()?))))),
                QUOTA_USAGE => {
                    let report = prost::Message::decode(request).map_err(ServiceError::not_applied)?;
                    Ok(Box::pin(std::future::ready(Ok(encode_reply(&service.add_usage(report))))))
                }
                $(stringify!($request) => decode_and_run::<$request>(service, call, request),)*
                _ => Err(ServiceError::not_applied("this release does not support the call")),
            }
        }
    };
}

pub(super) use {implement_calls, leader_calls, operations, permission, requests, subject};
