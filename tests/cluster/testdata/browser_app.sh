# Answers one HTTP request on standard input. The page reports its protocol, and the echo of a WebSocket message.
read -r _ path _
while IFS=': ' read -r name value && [ -n "$value" ]; do
    case $name in [Ss]ec-[Ww]eb[Ss]ocket-[Kk]ey) key=${value%?} ;; esac
done
respond() { printf 'HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nConnection: close\r\n\r\n%s' "$1"; }
case $path in
/socket)
    accept=$(printf %s "${key}258EAFA5-E914-47DA-95CA-C5AB0DC85B11" | sha1sum | cut -c-40 | xxd -r -p | base64)
    printf 'HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: %s\r\n\r\n' "$accept"
    # A masked frame with one character: two bytes of header, four of mask, and the payload.
    set -- $(head -c 7 | od -An -tu1)
    printf "\\201\\001\\$(printf %o $(($3 ^ $7)))"
    cat >/dev/null
    ;;
/done) touch /tmp/done; respond ;;
# The image delays the page's load event, at which the browser prints the page.
/image) until [ -e /tmp/done ]; do sleep 0.1; done; respond ;;
*) respond '<img src="/image"><script>
const socket = new WebSocket("wss://" + location.host + "/socket");
const report = (echo) => {
    const protocol = performance.getEntriesByType("navigation")[0].nextHopProtocol;
    document.title = [location.href, protocol, echo].join(" ");
    fetch("/done");
};
socket.onopen = () => socket.send("x");
socket.onmessage = (event) => report("echo=" + event.data);
socket.onerror = () => report("failed");
</script>' ;;
esac
