package app;

import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.client.loadbalancer.LoadBalanced;
import org.springframework.context.annotation.Bean;
import org.springframework.http.ResponseEntity;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.client.HttpStatusCodeException;
import org.springframework.web.client.RestTemplate;

/** An application on Spring Cloud Consul. ../../test_move_into_mesh.py gives its arguments and paths. */
@SpringBootApplication
public class Main {
  static String id;
  static String callee;

  @Bean
  @LoadBalanced
  RestTemplate balanced() {
    return new RestTemplate();
  }

  @RestController
  static class Paths {
    @Autowired RestTemplate balanced;

    @GetMapping("/id")
    String id() {
      return id;
    }

    @GetMapping("/call")
    ResponseEntity<String> call() {
      try {
        return ResponseEntity.ok(balanced.getForObject("http://" + callee + "/id", String.class));
      } catch (HttpStatusCodeException refusal) {
        return ResponseEntity.status(refusal.getStatusCode()).body(refusal.getResponseBodyAsString());
      }
    }
  }

  public static void main(String[] args) {
    id = args[1];
    callee = args[5];
    String discovery = "--spring.cloud.consul.discovery.";
    SpringApplication.run(
        Main.class,
        "--spring.application.name=" + args[0],
        "--server.address=" + args[2],
        "--server.port=" + args[4],
        "--grpc.server.port=-1",
        "--spring.cloud.consul.host=127.0.0.1",
        "--spring.cloud.consul.port=" + args[6],
        "--spring.cloud.loadbalancer.cache.ttl=2s",
        discovery + "instance-id=" + id,
        discovery + "hostname=" + args[3],
        discovery + "health-check-interval=1s",
        discovery + "query-passing=true",
        discovery + "tags=v1",
        discovery + "metadata.team=shop");
  }
}
