# Both of Java's HTTP clients through the proxy, by its properties, trusting what `d7y proxy ca --install` has installed.
. "$(dirname "$0")/../../../e2e/endpoints/lab.sh"
site; swarm "$PROXYING"
cat >Get.java <<'END'
import java.net.URI;
import java.net.http.*;

class Get {
    public static void main(String[] args) throws Exception {
        var client = HttpClient.newHttpClient();
        for (var url : args) {
            System.out.write(URI.create(url).toURL().openStream().readAllBytes());
            System.out.write(client.send(HttpRequest.newBuilder(URI.create(url)).build(), HttpResponse.BodyHandlers.ofByteArray()).body());
        }
        System.out.flush();
    }
}
END
random www/a.jar 2000001; random www/b.jar 2000001; random www/c.jar 2000001
mount -t tmpfs lab /usr/local/share/ca-certificates
cp lab.crt /usr/local/share/ca-certificates
for node in one two; do
    at $node proxy ca --install 2>>install.log
    java -Dhttp{,s}.proxyHost=127.0.0.1 -Dhttp{,s}.proxyPort="${PORT[$node]}01" Get.java \
        http://files.example/a.jar https://files.example/b.jar https://tunnelled.example/c.jar | cmp - <(cat www/{a,a,b,b,c,c}.jar)
done
is "$(sent /a.jar) $(sent /b.jar) $(sent /c.jar)" = "2000001 2000001 8000004"
