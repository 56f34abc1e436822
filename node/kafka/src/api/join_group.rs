//! JoinGroup (11): a member of the classic protocol joins, and is answered when the generation is made.
use bytes::Bytes;
use model::controller::Image;
use model::coordinator::migration::CONSUMER;
use model::coordinator::{Embedded, Join, Member, Protocol};
use node_cluster::access::Read;
use node_groups::{CoordinatorError, JoinRequest, JoinResult};
use wire::kafka::messages::join_group::JoinGroupResponseMember;
use wire::kafka::messages::{JoinGroupRequest, JoinGroupResponse};
use wire::kafka::{ErrorCode, Str, subscription};

use super::groups::{code, migration, topic_partitions, who};
use crate::Call;

/// From this version on, a new member gets its id and must join again with it (KIP-394).
const MEMBER_ID_REQUIRED_FROM: i16 = 4;
/// The names of protocol and type may be null from this version on.
const NULL_NAMES_FROM: i16 = 7;
/// From this version on, the group's leader can be told to skip the assignment (KIP-814).
const SKIP_FROM: i16 = 9;

pub(crate) async fn answer(call: Call, request: JoinGroupRequest) -> JoinGroupResponse {
    let member = request.member_id.clone();
    let joined = match joining(&call, request).and_then(|joining| call.authorize(Read, joining)) {
        Ok(joining) => call.handles().groups.join_group(joining).await.map_err(|denied| match &denied {
            CoordinatorError::MemberIdRequired(id) => (code(&denied), Str::from(id.clone())),
            _ => (code(&denied), member),
        }),
        Err(code) => Err((code, member)),
    };
    match joined {
        Ok(joined) => respond(&call, joined),
        Err((code, member_id)) => JoinGroupResponse {
            error_code: code.code(),
            generation_id: -1,
            protocol_name: (call.version < NULL_NAMES_FROM).then(Str::default),
            member_id,
            ..Default::default()
        },
    }
}

fn joining(call: &Call, request: JoinGroupRequest) -> Result<JoinRequest, ErrorCode> {
    let who = who(&request.group_id, &request.member_id, request.group_instance_id.as_ref(), -1)?;
    let image = call.handles().image();
    let number =
        |key| image.configs().broker_value(key, Some(call.handles().node_id())).parse::<i32>().unwrap_or(i32::MAX);
    let session = number("group.min.session.timeout.ms")..=number("group.max.session.timeout.ms");
    if !session.contains(&request.session_timeout_ms) {
        return Err(ErrorCode::InvalidSessionTimeout);
    }
    let is_consumer = request.protocol_type.as_str() == CONSUMER;
    let mut topics: Vec<String> = match is_consumer {
        true => request.protocols.iter().flat_map(|protocol| subscription::topics(protocol.metadata.clone())).collect(),
        false => Vec::new(),
    };
    topics.sort();
    topics.dedup();
    let embedded = if is_consumer { embedded(&image, &request, &topics) } else { None };
    let protocol = |protocol: &wire::kafka::messages::join_group::JoinGroupRequestProtocol| Protocol {
        name: protocol.name.to_string(),
        metadata: protocol.metadata.to_vec(),
    };
    let member = Member {
        instance: who.instance.clone(),
        client_id: call.client_id.to_string(),
        client_host: call.client_host(),
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            0.. => request.rebalance_timeout_ms,
            _ => request.session_timeout_ms,
        },
        protocols: request.protocols.iter().map(protocol).collect(),
        topics,
        ..Member::default()
    };
    let join = Join {
        who,
        is_new: false,
        member,
        protocol_type: request.protocol_type.to_string(),
        members_max: u32::try_from(number("group.max.size")).unwrap_or(0),
        gathers: number("group.initial.rebalance.delay.ms") > 0,
        embedded,
        migration: migration(call),
    };
    Ok(JoinRequest { join, comes_again: call.version >= MEMBER_ID_REQUIRED_FROM })
}

/// The consumer's subscription, read from the metadata of its preferred protocol.
fn embedded(image: &Image, request: &JoinGroupRequest, names: &[String]) -> Option<Embedded> {
    let owned = subscription::owned(request.protocols.first()?.metadata.clone())?;
    let known = |name: &String| {
        let topic = image.topic(name)?;
        Some((topic.id, i32::try_from(topic.partitions.len()).ok()?))
    };
    Some(Embedded { topics: names.iter().filter_map(known).collect(), owned: topic_partitions(image, owned) })
}

fn respond(call: &Call, joined: JoinResult) -> JoinGroupResponse {
    let member = |(id, instance, metadata): (String, Option<String>, Vec<u8>)| JoinGroupResponseMember {
        member_id: id.into(),
        group_instance_id: instance.map(Str::from),
        metadata: Bytes::from(metadata),
        ..Default::default()
    };
    // An older leader cannot be told to skip, and computes an assignment that changes nothing.
    let skips = joined.skip_assignment && call.version >= SKIP_FROM;
    JoinGroupResponse {
        generation_id: joined.generation,
        protocol_type: joined.protocol_type.map(Str::from),
        protocol_name: Some(joined.protocol.unwrap_or_default().into()),
        leader: joined.leader.into(),
        skip_assignment: skips,
        member_id: joined.member.into(),
        members: joined.members.into_iter().map(member).collect(),
        ..Default::default()
    }
}
