// Worker prints the id and the body of each message of a queue.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	"example.com/shop/connection"
	queuev1 "example.com/shop/tercet/queue/v1"
)

// handle is where your work goes. A message can come twice, so doing it again must be harmless.
func handle(message *queuev1.Message) error {
	_, err := fmt.Printf("%s %s\n", message.MessageId, message.Body)
	return err
}

func process(stub queuev1.QueueClient, queue string, message *queuev1.Message) error {
	if err := handle(message); err != nil {
		return err
	}
	_, err := stub.Ack(context.Background(), &queuev1.AckRequest{Queue: queue, Receipts: []string{message.Receipt}})
	return err
}

// consume processes messages until the stream breaks. Each credit asks for one more.
func consume(stub queuev1.QueueClient, queue string) error {
	stream, err := stub.Consume(context.Background())
	if err != nil {
		return err
	}

	for {
		// After io.EOF, Recv returns the reason.
		if err := stream.Send(&queuev1.ConsumeRequest{Queue: queue, Credits: 1}); err != nil && err != io.EOF {
			return err
		}
		reply, err := stream.Recv()
		if err != nil {
			return err
		}

		for _, message := range reply.Messages {
			if err := process(stub, queue, message); err != nil {
				log.Printf("message %s may come again: %v", message.MessageId, err)
			}
		}
	}
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: worker QUEUE")
	}
	stub, err := connection.Connect()
	if err != nil {
		log.Fatal(err)
	}

	for {
		err := consume(stub, os.Args[1])
		if err != io.EOF && !connection.IsTemporary(err) {
			log.Fatal(err)
		}
		log.Printf("opening the stream again: %v", err)
		time.Sleep(time.Second)
	}
}
