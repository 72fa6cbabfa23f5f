"""`rabbitmq-ec2 plan`: what a deployment would do to the running cluster."""
