//! Tests of the accept loop with real sockets.

use std::net::SocketAddr;

use axum::body::{Body, Bytes};
use axum::routing::{get, post};
use futures::{StreamExt as _, stream};
use mesh30k_client::ApiClient;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

use super::*;

const SHORT: Duration = Duration::from_millis(300);
const NEVER: Duration = Duration::from_secs(3_600);
const TEST_TIMEOUT: Duration = Duration::from_secs(20);
const HEALTH: &str = "GET /healthz HTTP/1.1\r\nConnection: close\r\n\r\n";

struct Server {
    address: SocketAddr,
    metrics: Metrics,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Server {
    async fn start(connections_max: u32, idle: Duration, stall: Duration) -> Self {
        let quiet = || stream::iter([Ok::<_, Infallible>("first")]).chain(stream::pending());
        let flood = || stream::repeat(Ok::<_, Infallible>(Bytes::from_static(&[0; 1 << 16])));
        let app = Router::new()
            .route("/healthz", get(|| async { "ok" }))
            .route("/poll", get(|| async { sleep(3 * SHORT).await }))
            .route(
                "/quiet",
                get(move || async move { Body::from_stream(quiet()) }),
            )
            .route(
                "/flood",
                get(move || async move { Body::from_stream(flood()) }),
            )
            .route("/frames", post(frame_sizes))
            .route("/echo", post(|body: Bytes| async move { body }))
            .route_layer(axum::middleware::map_request(authenticate))
            .route(
                "/anonymous",
                get(move || async move { Body::from_stream(quiet()) }),
            );
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let metrics = Metrics::new().unwrap();
        let limits = Limits {
            connections_max,
            idle,
            stall,
            transfer_stall: NEVER,
            stdin_stall: NEVER,
        };
        let stop = CancellationToken::new();
        let task = supervise::spawn(
            "api",
            serve(listener, app, limits, Some(metrics.clone()), stop.clone()),
        );
        Self {
            address,
            metrics,
            stop,
            task,
        }
    }

    async fn send(&self, text: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        // The server may already have dropped the connection.
        let _ = stream.write_all(text.as_bytes()).await;
        stream
    }

    /// Starts a GET request and waits for the first byte of its response.
    async fn stream(&self, path: &str) -> TcpStream {
        let mut stream = self.send(&format!("GET {path} HTTP/1.1\r\n\r\n")).await;
        stream.read_u8().await.unwrap();
        stream
    }

    async fn is_healthy(&self) -> bool {
        until_closed(self.send(HEALTH).await).await.ends_with("ok")
    }
}

async fn authenticate(request: Request<Body>) -> Request<Body> {
    request
        .extensions()
        .get::<Arc<Connection>>()
        .unwrap()
        .protect();
    request
}

async fn frame_sizes(body: Body) -> String {
    let sizes: Vec<usize> = body
        .into_data_stream()
        .map(|frame| frame.unwrap().len())
        .collect()
        .await;
    format!("{sizes:?}")
}

async fn until_closed(mut stream: TcpStream) -> String {
    let mut bytes = Vec::new();
    let _ = timeout(TEST_TIMEOUT, stream.read_to_end(&mut bytes))
        .await
        .expect("the server closes the connection");
    String::from_utf8_lossy(&bytes).into_owned()
}

async fn is_open(stream: &mut TcpStream) -> bool {
    timeout(SHORT, stream.read_to_end(&mut Vec::new()))
        .await
        .is_err()
}

#[tokio::test]
async fn idle_connections_are_evicted_oldest_first_and_busy_ones_are_kept() {
    open_files::raise_limit();
    let server = Server::start(64, NEVER, NEVER).await;
    let mut busy = server.stream("/quiet").await;
    let mut idle = Vec::new();
    for number in 0..1_100 {
        idle.push(
            server
                .send(if number % 2 == 0 {
                    ""
                } else {
                    "GET /healthz HT"
                })
                .await,
        );
        // Keep the listen backlog from overflowing, which would delay the next connection by a
        // second.
        tokio::task::yield_now().await;
    }
    assert!(server.is_healthy().await);
    assert!(is_open(&mut busy).await && is_open(idle.last_mut().unwrap()).await);
    assert_eq!(until_closed(idle.remove(0)).await, "");
    let dropped = format!(
        "mesh30k_queue_dropped_total{{queue=\"api_connections\"}} {}\n",
        1_102 - 64
    );
    assert!(server.metrics.encode(None).unwrap().contains(&dropped));
}

#[tokio::test]
async fn requests_without_a_token_cannot_hold_every_slot() {
    let server = Server::start(2, NEVER, NEVER).await;
    let mut authenticated = server.stream("/quiet").await;
    let _stranger = server.stream("/anonymous").await;
    assert!(server.is_healthy().await);
    assert!(is_open(&mut authenticated).await);
}

#[tokio::test]
async fn idle_and_stalled_clients_time_out_but_long_polls_and_streams_do_not() {
    let server = Server::start(64, SHORT, SHORT).await;
    let mut quiet = server.stream("/quiet").await;
    let poll = server.send("GET /poll HTTP/1.1\r\n\r\n").await;
    let silent = server.send("").await;
    let half_head = server.send("GET /healthz HT").await;
    let half_body = server
        .send("POST /echo HTTP/1.1\r\nContent-Length: 9\r\n\r\nhalf")
        .await;
    for stream in [silent, half_head, half_body] {
        assert!(!until_closed(stream).await.contains("200 OK"));
    }
    assert!(
        until_closed(poll).await.contains("200 OK"),
        "it is answered, and closed once it is idle"
    );
    assert!(is_open(&mut quiet).await);
}

#[tokio::test]
async fn client_that_stops_reading_loses_its_slot() {
    let server = Server::start(1, NEVER, SHORT).await;
    let _stalled = server.stream("/flood").await;
    let healthy = async {
        while !server.is_healthy().await {
            sleep(SHORT).await;
        }
    };
    timeout(TEST_TIMEOUT, healthy).await.unwrap();
}

#[tokio::test]
async fn full_server_refuses_connections_and_shutdown_lets_requests_finish() {
    let server = Server::start(1, NEVER, NEVER).await;
    let mut upload = server
        .send("POST /echo HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n")
        .await;
    upload.read_u8().await.unwrap();
    assert!(!server.is_healthy().await);
    server.stop.cancel();
    upload.write_all(b"late").await.unwrap();
    assert!(until_closed(upload).await.ends_with("late"));
    timeout(TEST_TIMEOUT, server.task).await.unwrap().unwrap();
}

#[tokio::test]
async fn api_client_reconnects_after_an_idle_close() {
    let server = Server::start(64, SHORT, NEVER).await;
    let client = ApiClient::new(&server.address.to_string()).without_token();
    for number in [1_u8, 2] {
        let client = client.clone();
        let echo =
            supervise::spawn_blocking("client", move || client.post::<u8, u8>("/echo", &number));
        assert_eq!(echo.await.unwrap().unwrap(), number);
        sleep(2 * SHORT).await;
    }
}

#[tokio::test]
async fn response_announces_the_close_if_the_request_body_was_not_read() {
    let server = Server::start(4, NEVER, NEVER).await;
    let post =
        |path: &str, body: &str| format!("POST {path} HTTP/1.1\r\nContent-Length: 2\r\n\r\n{body}");
    let answers = until_closed(
        server
            .send(&(post("/echo", "{}") + &post("/healthz", "")))
            .await,
    )
    .await;
    let (echo, refusal) = answers.split_once("{}").unwrap();
    assert!(
        !echo.contains("connection: close") && refusal.contains("connection: close"),
        "{answers}"
    );
}

#[tokio::test]
async fn tiny_chunks_of_a_request_reach_the_handler_as_few_frames() {
    let server = Server::start(4, NEVER, NEVER).await;
    let head = "POST /frames HTTP/1.1\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n";
    let chunks = "1\r\nx\r\n".repeat(5_000);
    let answer = until_closed(server.send(&format!("{head}{chunks}0\r\n\r\n")).await).await;
    assert!(answer.ends_with("[4096, 904]"), "{answer:.300}");
}
