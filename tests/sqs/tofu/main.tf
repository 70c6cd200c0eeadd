# Queues, topics and subscriptions, which must read back as they are written here. See ./run.
#
# The provider takes half a minute or more for each change of a queue. So no queue depends on another.

provider "aws" {
  default_tags {
    tags = { stage = "test" }
  }
}

data "aws_caller_identity" "current" {}

resource "aws_sqs_queue" "orders" {
  name                       = "orders"
  visibility_timeout_seconds = 60
  tags                       = { team = "shop" }
}

resource "aws_sqs_queue" "failed" {
  name                      = "orders-failed"
  message_retention_seconds = 1209600
}

# The settings of terraform-aws-modules/sqs with `create_dlq`, and the usual statement that demands TLS.
resource "aws_sqs_queue" "module" {
  name                    = "module-dlq"
  sqs_managed_sse_enabled = true
  redrive_allow_policy = jsonencode({
    redrivePermission = "byQueue"
    sourceQueueArns   = ["arn:aws:sqs:eu-west-1:000000000000:module"]
  })
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Deny"
      Principal = { AWS = "*" }
      Action    = "sqs:*"
      Resource  = "arn:aws:sqs:eu-west-1:000000000000:module-dlq"
      Condition = { Bool = { "aws:SecureTransport" = "false" } }
    }]
  })
}

resource "aws_sqs_queue" "unencrypted" {
  name                    = "unencrypted"
  sqs_managed_sse_enabled = false
}

resource "aws_sqs_queue" "audit" {
  name = "audit"
  tags = {
    "tercet:max-rate"    = "600/60s"
    "tercet:paused"      = "false"
    "tercet:tenant:acme" = "max-in-flight=2"
  }
}

resource "aws_sqs_queue" "payments" {
  name                        = "payments.fifo"
  fifo_queue                  = true
  content_based_deduplication = true
}

resource "aws_sqs_queue_redrive_policy" "orders" {
  queue_url = aws_sqs_queue.orders.url
  redrive_policy = jsonencode({
    # An ARN of another account, as in a configuration that was written for AWS.
    deadLetterTargetArn = "arn:aws:sqs:us-east-2:123456789012:${aws_sqs_queue.failed.name}"
    maxReceiveCount     = 5
  })
}

resource "aws_sqs_queue_policy" "audit" {
  queue_url = aws_sqs_queue.audit.url
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Principal = { Service = "sns.amazonaws.com" }
      Action    = "sqs:SendMessage"
      Resource  = aws_sqs_queue.audit.arn
      Condition = { ArnEquals = { "aws:SourceArn" = aws_sns_topic.orders.arn } }
    }]
  })
}

resource "aws_sns_topic" "orders" {
  name              = "orders"
  display_name      = "Orders of the shop"
  signature_version = 2
  tags              = { team = "shop" }
}

resource "aws_sns_topic" "shipments" {
  name = "shipments"
}

resource "aws_sns_topic" "payments" {
  name                        = "payments.fifo"
  fifo_topic                  = true
  content_based_deduplication = true
  tags                        = { team = "bank" }
}

resource "aws_sns_topic_policy" "orders" {
  arn = aws_sns_topic.orders.arn
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Sid       = "publishers"
      Effect    = "Allow"
      Principal = { AWS = "arn:aws:iam::${data.aws_caller_identity.current.account_id}:root" }
      Action    = ["SNS:Publish", "SNS:Subscribe"]
      Resource  = aws_sns_topic.orders.arn
      }, {
      Sid       = "tls"
      Effect    = "Deny"
      Principal = { AWS = "*" }
      Action    = "SNS:Publish"
      Resource  = aws_sns_topic.orders.arn
      Condition = { Bool = { "aws:SecureTransport" = "false" } }
    }]
  })
}

resource "aws_sns_topic_subscription" "raw" {
  topic_arn            = aws_sns_topic.orders.arn
  protocol             = "sqs"
  endpoint             = aws_sqs_queue.audit.arn
  raw_message_delivery = true
}

resource "aws_sns_topic_subscription" "filtered_by_attributes" {
  topic_arn = aws_sns_topic.orders.arn
  protocol  = "sqs"
  endpoint  = aws_sqs_queue.orders.arn
  filter_policy = jsonencode({
    depot = ["north", { prefix = "east-" }]
    kg    = [{ numeric = [">", 0.5, "<=", 30] }]
  })
  redrive_policy = jsonencode({ deadLetterTargetArn = aws_sqs_queue.failed.arn })
}

resource "aws_sns_topic_subscription" "filtered_by_body" {
  topic_arn           = aws_sns_topic.shipments.arn
  protocol            = "sqs"
  endpoint            = aws_sqs_queue.audit.arn
  filter_policy_scope = "MessageBody"
  filter_policy       = jsonencode({ parcel = { state = [{ anything-but = "packed" }] } })
}

resource "aws_sns_topic_subscription" "fifo" {
  topic_arn = aws_sns_topic.payments.arn
  protocol  = "sqs"
  endpoint  = aws_sqs_queue.payments.arn
}
