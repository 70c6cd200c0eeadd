// Producer sends each line of its input to a queue, and prints the id of the message.
package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"time"

	"example.com/shop/connection"
	queuev1 "example.com/shop/tercet/queue/v1"
)

// The server remembers an idempotency key for five minutes, so all attempts must end before that.
const repeatFor = 3 * time.Minute

func send(stub queuev1.QueueClient, queue string, body []byte) (string, error) {
	// All attempts have the same key, so the message is stored once.
	request := &queuev1.SendRequest{
		Queue:          queue,
		Messages:       []*queuev1.NewMessage{{Body: body}},
		IdempotencyKey: rand.Text(),
	}
	deadline := time.Now().Add(repeatFor)

	for {
		reply, err := stub.Send(context.Background(), request)
		if err == nil {
			return reply.MessageIds[0], nil
		}
		if !connection.IsTemporary(err) || time.Now().After(deadline) {
			return "", err
		}
		log.Printf("repeating a send: %v", err)
		time.Sleep(time.Second)
	}
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: producer QUEUE")
	}
	stub, err := connection.Connect()
	if err != nil {
		log.Fatal(err)
	}

	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 2<<20)
	for lines.Scan() {
		if len(lines.Bytes()) == 0 {
			continue
		}

		id, err := send(stub, os.Args[1], lines.Bytes())
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(id)
	}
	if err := lines.Err(); err != nil {
		log.Fatal(err)
	}
}
