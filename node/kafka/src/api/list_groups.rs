//! ListGroups (16): the groups that this node coordinates, by state (KIP-518) and type (KIP-848) if asked.
use model::controller::security::Resource;
use model::coordinator::{CoordinatorMachine, Kind};
use wire::kafka::Str;
use wire::kafka::messages::list_groups::ListedGroup;
use wire::kafka::messages::{ListGroupsRequest, ListGroupsResponse};

use super::groups::listing_code;
use crate::Call;

pub(crate) async fn answer(call: Call, request: ListGroupsRequest) -> ListGroupsResponse {
    let wanted = |words: &[Str], word: &str| {
        words.is_empty() || words.iter().any(|wanted| wanted.as_str().eq_ignore_ascii_case(word))
    };
    let list = |machine: &CoordinatorMachine| -> Vec<ListedGroup> {
        let groups = machine.groups().filter(|(_, group)| {
            wanted(&request.states_filter, group.kind.state()) && wanted(&request.types_filter, group.kind.name())
        });
        groups.map(|(id, group)| listed(id, &group.kind)).collect()
    };
    match call.handles().groups.read_shards(list).await {
        Ok(shards) => {
            let sees_all = call.may_describe(Resource::CLUSTER);
            let is_shown =
                |group: &ListedGroup| sees_all || call.may_describe(Resource::group(group.group_id.as_str()));
            ListGroupsResponse { groups: shards.into_iter().flatten().filter(is_shown).collect(), ..Default::default() }
        }
        Err(denied) => ListGroupsResponse { error_code: listing_code(&denied).code(), ..Default::default() },
    }
}

fn listed(id: &str, group: &Kind) -> ListedGroup {
    let protocol_type = match group {
        Kind::Classic(classic) => classic.protocol_type.clone().unwrap_or_default(),
        Kind::Consumer(_) | Kind::Share(_) => group.name().to_owned(),
    };
    ListedGroup {
        group_id: id.to_owned().into(),
        protocol_type: protocol_type.into(),
        group_state: Str::from_static(group.state()),
        group_type: Str::from_static(group.name()),
        ..Default::default()
    }
}
