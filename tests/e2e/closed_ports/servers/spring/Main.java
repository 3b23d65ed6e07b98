package hello;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

@SpringBootApplication
@RestController
public class Main {
    @GetMapping("/")
    String hello() {
        return "hello";
    }

    static void main(String[] arguments) {
        SpringApplication.run(Main.class, arguments);
    }
}
