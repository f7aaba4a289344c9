use tokio::io::{AsyncReadExt, duplex, repeat};

use super::*;

fn pair() -> (Channel, Channel, Events) {
    let (near, far) = duplex(1 << 20);
    let (server, events) = Channel::start(Box::new(far));
    (Channel::start(Box::new(near)).0, server, events)
}

async fn connect(client: &Channel, events: &mut Events) -> (Stream, Stream) {
    let near = client.open(80).await.unwrap();
    let Some(Event::Opened(far, 80)) = events.recv().await else {
        panic!("expected a stream");
    };
    (near, far)
}

#[tokio::test]
async fn a_stalled_stream_does_not_delay_another() {
    let (client, _server, mut events) = pair();
    let (stalled, _unread) = connect(&client, &mut events).await;
    tokio::spawn(async move { stalled.send_all(&mut repeat(0)).await });
    let (near, far) = connect(&client, &mut events).await;
    tokio::spawn(async move { near.send_all(&mut repeat(1).take(10 << 20)).await });

    let mut total = 0;
    while let Some(data) = far.receive().await.unwrap() {
        total += data.len();
    }
    assert_eq!(total, 10 << 20);
}

#[tokio::test]
async fn a_lost_connection_is_not_the_end_of_data() {
    let (client, _server, mut events) = pair();
    let (near, far) = connect(&client, &mut events).await;
    drop((near, client));
    assert!(far.receive().await.is_err());
}

#[tokio::test]
async fn a_peer_that_breaks_the_protocol_is_disconnected() {
    let encode =
        |kind, payload: &[u8]| [&frame::header(kind, 0, payload.len())[..], payload].concat();
    let open = encode(frame::OPEN, &[0, 0, 0, 80]);
    for bytes in [
        open.clone(),
        encode(99, &[]),
        encode(frame::CREDIT, &[0, 0, 0, 1]),
        encode(frame::MESSAGE, b"{"),
        encode(frame::DATA, &vec![0; frame::MAX_PAYLOAD]).repeat(18),
        frame::header(frame::DATA, 0, frame::MAX_PAYLOAD + 1).to_vec(),
    ] {
        let (mut peer, far) = duplex(8 << 20);
        peer.write_all(&[open.clone(), bytes].concat())
            .await
            .unwrap();
        let (server, _events) = Channel::start(Box::new(far));
        assert!(timeout(4 * HEARTBEAT, server.closed()).await.is_ok());
    }
}
