"""RabbitMQ 4.3.8 requires JSON's content type of the requests that can have a body."""

import threading

from werkzeug import Request, Response
from werkzeug.serving import make_server

from rabbitmq_ec2.operations.clients.broker import broker_at
from rabbitmq_ec2.operations.clients.deployment import Credentials


def test_a_post_has_the_content_type_with_and_without_a_body():
    seen = []

    @Request.application
    def api(request):
        seen.append(request.content_type)
        return Response(status=204)

    server = make_server("127.0.0.1", 0, api)
    threading.Thread(target=server.serve_forever, args=(0.01,)).start()
    try:
        broker = broker_at(f"http://127.0.0.1:{server.server_port}", Credentials("a", "b"))
        broker.rebalance()
        broker.declare_queue("/", "orders")
    finally:
        server.shutdown()
    assert seen == ["application/json"] * 2
