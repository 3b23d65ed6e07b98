package shop;

import com.google.protobuf.StringValue;
import io.grpc.BindableService;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.MethodDescriptor;
import io.grpc.ServerServiceDefinition;
import io.grpc.protobuf.ProtoUtils;
import io.grpc.stub.ClientCalls;
import io.grpc.stub.ServerCalls;
import java.util.concurrent.TimeUnit;
import net.devh.boot.grpc.client.inject.GrpcClient;
import net.devh.boot.grpc.server.service.GrpcService;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.client.loadbalancer.LoadBalanced;
import org.springframework.cloud.consul.serviceregistry.ConsulRegistration;
import org.springframework.cloud.consul.serviceregistry.ConsulServiceRegistry;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.event.ContextClosedEvent;
import org.springframework.context.event.EventListener;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.client.RestTemplate;

/**
 * An application on Spring Cloud Consul and grpc-spring, for ../../moving_site. It answers with `shop.name`,
 * by HTTP and by gRPC. Spring's own settings configure all else.
 */
@SpringBootApplication
public class Shop {
  static final MethodDescriptor.Marshaller<StringValue> TEXT =
      ProtoUtils.marshaller(StringValue.getDefaultInstance());
  static final MethodDescriptor<StringValue, StringValue> NAME =
      MethodDescriptor.newBuilder(TEXT, TEXT)
          .setType(MethodDescriptor.MethodType.UNARY)
          .setFullMethodName("shop.Shop/Name")
          .build();

  @Autowired ApplicationContext context;

  @Bean
  @LoadBalanced
  RestTemplate balanced() {
    return new RestTemplate();
  }

  /** Enters maintenance before it deregisters. The balancer's own contexts close too. */
  @EventListener
  void onClosed(ContextClosedEvent event) {
    if (event.getApplicationContext() == context) {
      ConsulRegistration registration = context.getBean(ConsulRegistration.class);
      context.getBean(ConsulServiceRegistry.class).setStatus(registration, "OUT_OF_SERVICE");
    }
  }

  @GrpcService
  static class Methods implements BindableService {
    @Value("${shop.name}") String name;

    @Override
    public ServerServiceDefinition bindService() {
      ServerCalls.UnaryMethod<StringValue, StringValue> answer =
          (request, response) -> {
            response.onNext(StringValue.of(name));
            response.onCompleted();
          };
      return ServerServiceDefinition.builder("shop.Shop")
          .addMethod(NAME, ServerCalls.asyncUnaryCall(answer))
          .build();
    }
  }

  @RestController
  static class Paths {
    @Value("${shop.name}") String name;
    @Autowired RestTemplate balanced;
    @GrpcClient("orders") Channel orders;

    @GetMapping("/name")
    String name() {
      return name;
    }

    @GetMapping("/http/{service}")
    String callByHttp(@PathVariable("service") String service) {
      return balanced.getForObject("http://" + service + "/name", String.class);
    }

    @GetMapping("/grpc/orders")
    String callByGrpc() {
      CallOptions options = CallOptions.DEFAULT.withDeadlineAfter(60, TimeUnit.SECONDS);
      return ClientCalls.blockingUnaryCall(orders, NAME, options, StringValue.of("")).getValue();
    }

    @GetMapping(path = "/metrics", produces = "text/plain")
    String metrics() {
      return "shop_info{name=\"" + name + "\"} 1\n";
    }
  }

  public static void main(String[] args) {
    SpringApplication.run(Shop.class, args);
  }
}
