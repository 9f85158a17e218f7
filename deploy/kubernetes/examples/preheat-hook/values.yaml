# The application's image.
image: registry.example/app:1
# The image from which d7y was installed.
d7yImage: registry.example/d7y:0.6.0
# Pull secrets for both images, such as [{name: registry}].
imagePullSecrets: []
# Labels of the nodes that run the application. Only those are preheated.
nodeSelector: {}
