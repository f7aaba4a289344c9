//! The parts of a [network's table](super::network) that concern the end of a TCP connection.

use super::network::{MANGLE, RAW, TCP};
use crate::netlink::nft::{Chain, Data, Expr, Field, Hook, Set};

/// The mark of a TCP connection that [has ended](crate::flows), and of the prompts for its reset.
/// No backend's index is this large, and no node has the address 0.255.255.255.
pub(crate) const ENDED: u32 = 0x00ff_ffff;

/// The set of the FINs that have just passed.
const FINS: &str = "fins";
/// The milliseconds for which a FIN cannot be repeated. A lost one is sent again after 200 or more.
const FIN_PAUSE: u64 = 100;

pub(super) fn set() -> Set {
    use Field::{Mark, Port};
    Set::new(FINS, &[Mark, Port, Port, Mark], Data::Dynamic)
}

pub(super) fn chains() -> [Chain; 3] {
    let reset = vec![
        Expr::ConnectionMarkIs(ENDED),
        Expr::ProtocolIs(TCP),
        Expr::RejectTcp,
    ];
    // A prompt already has the addresses that its receiver expects.
    let prompt = vec![Expr::MarkIs(ENDED), Expr::Untrack];
    [
        // This precedes the routing mesh, which overwrites a connection's mark.
        Chain::filter("ended", Hook::Prerouting, MANGLE - 10, vec![reset]),
        Chain::filter("prompt", Hook::Output, RAW, vec![prompt]),
        single_fin(),
    ]
}

/// Returns the chain that drops a FIN which is repeated at once.
///
/// Linux delays the acknowledgement of a FIN by 40 ms, so the sender often repeats it as a tail
/// loss probe (RFC 8985). Connection tracking takes any second FIN for that of the other side. It
/// would regard a half-closed connection as closed, and forget it after two minutes.
fn single_fin() -> Chain {
    let fin = [Expr::ProtocolIs(TCP), Expr::HasFin, Expr::Segment];
    let rules = vec![
        [&fin[..], &[Expr::In(FINS), Expr::Drop]].concat(),
        [&fin[..], &[Expr::AddTo(FINS, FIN_PAUSE)]].concat(),
    ];
    Chain::filter("fin", Hook::Prerouting, RAW, rules)
}
