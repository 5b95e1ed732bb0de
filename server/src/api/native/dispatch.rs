//! Dispatches calls to their handlers, by gRPC method or by name on a channel.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message as _;
use tonic::Status;

use crate::{
    api::{
        native::{
            barrier, counter, election, keys, lock, oracle, queue, renewal, safe_point, session,
            slots,
        },
        response::Outgoing,
    },
    methods::{Method, label_of, with_methods},
    node::{context::ServiceContext, status::Invalid, target::Targeted},
};

pub(crate) type Running = BoxFuture<'static, Result<Outgoing<Bytes>, Status>>;

const MALFORMED: Invalid = Invalid::Argument("request: cannot be decoded for this method");

macro_rules! define_call {
    (
        releases { $($Releasing:ident $releasing_label:literal $releasing:tt $release:path,)* }
        requires { $($Unary:ident $unary_label:literal $unary:tt $work:path,)* }
        others $others:tt
    ) => {
        /// Runs the named method on an encoded request. `None` if it cannot be called by name.
        pub(crate) fn call(context: &Arc<ServiceContext>, name: &str, request: Bytes) -> Option<Running> {
            let context = Arc::clone(context);
            macro_rules! call {
                ($Method:ident, $made_by:path) => {
                    Some(Box::pin(async move {
                        let request = prost::Message::decode(request)
                            .map_err(|_| context.status_of(MALFORMED.into()))?;
                        let target = Targeted::target(&request);
                        let work = std::pin::pin!($made_by(&context, request));
                        let response = context.serve(Method::$Method, target, work).await?;
                        Ok(match Outgoing::from(response.into_inner()) {
                            Outgoing::Small(it) => Outgoing::Small(it.encode_to_vec().into()),
                            Outgoing::Large(large) => Outgoing::Large(large),
                        })
                    }))
                };
            }
            match label_of(name) {
                $($releasing_label => call!($Releasing, $release),)*
                $($unary_label => call!($Unary, $work),)*
                _ => None,
            }
        }
    };
}

with_methods!(define_call);

/// Defines a native API service. Each call is counted and handled by the function of the same name
/// in the calling module. Other items, such as streams, are copied into the `impl` unchanged.
macro_rules! service {
    (
        $(#[$doc:meta])*
        $Service:ident: $Trait:path {
            $($name:ident($Request:ident) -> $Response:ident: $Method:ident,)*
        }
        $($other:tt)*
    ) => {
        $(#[$doc])*
        #[derive(Clone, Debug)]
        pub(crate) struct $Service(pub(crate) std::sync::Arc<$crate::node::context::ServiceContext>);

        #[async_trait::async_trait]
        impl $Trait for $Service {
            $(async fn $name(
                &self,
                request: tonic::Request<v1::$Request>,
            ) -> Result<tonic::Response<v1::$Response>, tonic::Status> {
                use $crate::api::response::{self, Outgoing};
                let context = &self.0;
                let method = $crate::methods::Method::$Method;
                let target = $crate::node::target::Targeted::target(request.get_ref());
                let work = std::pin::pin!(async {
                    let page = context.reserve_page(method).await?;
                    let response = $name(context, request.into_inner()).await?;
                    Ok(Outgoing::from(response).covered_by(page))
                });
                let message = context.serve(method, target, work).await?.into_inner();
                Ok(response::unary(&context.budget, message))
            })*

            $($other)*
        }
    };
}
pub(crate) use service;
