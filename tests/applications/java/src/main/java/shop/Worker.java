package shop;

import io.awspring.cloud.sns.annotation.endpoint.NotificationMessageMapping;
import io.awspring.cloud.sns.annotation.endpoint.NotificationSubscriptionMapping;
import io.awspring.cloud.sns.annotation.handlers.NotificationMessage;
import io.awspring.cloud.sns.handlers.NotificationStatus;
import io.awspring.cloud.sqs.annotation.SqsListener;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.stereotype.Controller;
import org.springframework.web.bind.annotation.RequestMapping;

/** A worker of Spring Cloud AWS. It is also the subscriber of docs/develop/topics.md. */
@SpringBootApplication
@Controller
@RequestMapping("/events/${events.secret}")
public class Worker {
  public static void main(String[] arguments) {
    SpringApplication.run(Worker.class, arguments);
  }

  @SqsListener("spring")
  public void handle(String job) {
    if (job.startsWith("poison")) {
      throw new IllegalArgumentException(job);
    }
    System.out.println("done " + job);
  }

  @NotificationSubscriptionMapping
  public void confirm(NotificationStatus status) {
    status.confirmSubscription();
    System.out.println("subscribed");
  }

  @NotificationMessageMapping
  public void notified(@NotificationMessage String event) {
    System.out.println("notified " + event);
  }
}
