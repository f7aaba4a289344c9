//! The connection to a log server.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use futures_util::FutureExt as _;
use shoal_image::tls;
use shoal_types::spec::{LogAddress, LogHost, LogTls};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpStream, UdpSocket, UnixDatagram, UnixStream, lookup_host},
};
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};

use super::{fifo::Fifo, format::Batch};

/// The maximum size of a server's reply.
const MAX_REPLY: usize = 4096;

pub(super) enum Connection {
    Udp(UdpSocket),
    Unixgram(UnixDatagram),
    Stream(Box<dyn Duplex>),
    Plugin(Fifo),
}

pub(super) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

impl Connection {
    pub(super) async fn open(to: &LogAddress) -> io::Result<Self> {
        Ok(match to {
            LogAddress::Udp(host) => Self::Udp(udp(host).await?),
            LogAddress::Tcp(host) => Self::Stream(Box::new(tcp(host).await?)),
            LogAddress::Tls(host, files) => {
                let connector = TlsConnector::from(Arc::new(config(files)?));
                let name = ServerName::try_from(host.name.clone()).map_err(io::Error::other)?;
                let stream = connector.connect(name, tcp(host).await?).await?;
                Self::Stream(Box::new(stream))
            }
            LogAddress::Unix(path) => Self::Stream(Box::new(UnixStream::connect(path).await?)),
            LogAddress::Unixgram(path) => {
                let socket = UnixDatagram::unbound()?;
                socket.connect(path)?;
                Self::Unixgram(socket)
            }
        })
    }

    /// Sends the remaining packets of `load`, removing each once it is sent. If a stream breaks, all packets are kept, because it
    /// is unknown how many arrived.
    pub(super) async fn send(&mut self, load: &mut Batch) -> io::Result<()> {
        let stream = loop {
            match (&mut *self, load.packets.first()) {
                (Self::Stream(stream), _) => break stream,
                (Self::Plugin(fifo), _) => return fifo.send(load).await,
                (_, None) => return Ok(()),
                (Self::Udp(socket), Some(packet)) => socket.send(packet).await?,
                (Self::Unixgram(socket), Some(packet)) => socket.send(packet).await?,
            };
            load.packets.remove(0);
        };
        // Check whether the connection is closed, because the first write to a closed connection succeeds.
        let mut answer = vec![0; MAX_REPLY];
        if let Some(read) = stream.read(&mut answer).now_or_never()
            && read? == 0
        {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        stream.write_all(&load.packets.concat()).await?;
        stream.flush().await?;
        let Some(receipt) = &load.receipt else {
            return Ok(());
        };
        let mut length = 0;
        let is_there = |heard: &[u8]| heard.windows(receipt.len()).any(|part| part == receipt);
        while !is_there(&answer[..length]) {
            let count = stream.read(&mut answer[length..]).await?;
            if count == 0 {
                return Err(io::Error::other(
                    "the log server closed the connection without an acknowledgement",
                ));
            }
            length += count;
        }
        Ok(())
    }
}

async fn tcp(host: &LogHost) -> io::Result<TcpStream> {
    let stream = TcpStream::connect((&*host.name, host.port)).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn udp(host: &LogHost) -> io::Result<UdpSocket> {
    let mut last = io::Error::from(io::ErrorKind::NotFound);
    for server in lookup_host((&*host.name, host.port)).await? {
        let own = match server {
            SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
            SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
        };
        let socket = UdpSocket::bind(own).await?;
        match socket.connect(server).await {
            Ok(()) => return Ok(socket),
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn config(files: &LogTls) -> io::Result<tokio_rustls::rustls::ClientConfig> {
    let roots = match &files.ca {
        _ if files.unchecked => None,
        None => Some(tls::system_roots()),
        Some(ca) => {
            let mut roots = tls::Roots::default();
            tls::add_file(&mut roots, ca);
            if roots.is_empty() {
                let text = format!("no certificate found in {}", ca.display());
                return Err(io::Error::other(text));
            }
            Some(roots)
        }
    };
    let own = files.own.as_ref();
    let own = own.map(|(certificate, key)| tls::identity(certificate, key));
    let own = own
        .transpose()
        .map_err(|(path, error)| io::Error::other(format!("{}: {error}", path.display())))?;
    tls::config(roots, own).map_err(io::Error::other)
}
