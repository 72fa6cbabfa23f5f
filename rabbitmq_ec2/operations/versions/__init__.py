"""`versions`: the newest patches of RabbitMQ, Erlang and Consul, found, verified and pinned."""
