// A worker of the Go CDK, as in its guide: worker QUEUE_URL
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"gocloud.dev/pubsub"
	_ "gocloud.dev/pubsub/awssnssqs"
)

func main() {
	ctx := context.Background()
	subscription, err := pubsub.OpenSubscription(ctx, strings.Replace(os.Args[1], "https:", "awssqs:", 1))
	if err != nil {
		log.Fatal(err)
	}

	for {
		message, err := subscription.Receive(ctx)
		if err != nil {
			// The CDK never recovers from an error.
			log.Fatal(err)
		}

		if strings.HasPrefix(string(message.Body), "poison") {
			message.Nack()
			continue
		}
		fmt.Println("done", string(message.Body))
		message.Ack()
	}
}
