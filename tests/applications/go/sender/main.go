// Sends each argument to a queue and to a topic with the SDK's default retries: sender QUEUE_URL TOPIC_ARN BODY...
package main

import (
	"context"
	"log"
	"os"

	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/sns"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
)

func main() {
	ctx := context.Background()
	settings, err := config.LoadDefaultConfig(ctx)
	if err != nil {
		log.Fatal(err)
	}

	for _, body := range os.Args[3:] {
		message := sqs.SendMessageInput{QueueUrl: &os.Args[1], MessageBody: &body}
		if _, err := sqs.NewFromConfig(settings).SendMessage(ctx, &message); err != nil {
			log.Fatal(err)
		}

		event := sns.PublishInput{TopicArn: &os.Args[2], Message: &body}
		if _, err := sns.NewFromConfig(settings).Publish(ctx, &event); err != nil {
			log.Fatal(err)
		}
	}
}
